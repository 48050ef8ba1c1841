"""Millions of clusters are made of a few thousand different servers, so the rules see each input only once."""

from functools import cache

_CACHES = []


def memoized(function):
    """Like ``functools.cache``, until ``forget_all``."""
    _CACHES.append(cached := cache(function))
    return cached


def forget_all():
    """Free the memory.  The next search may also run other rules: those of a mutant."""
    for cached in _CACHES:
        cached.cache_clear()
