"""Keeps classes and databases in an earlier format, as a member of an earlier release does."""

from unittest import mock

from trio_raft._server.members.features import FORMAT_FEATURES

RELEASED_FORMAT = 4
"""That of the last release."""


def held_at(number=RELEASED_FORMAT):
    """In this block, no leader of this process switches to a later format, not even a lone node."""
    known = {each: feature for each, feature in FORMAT_FEATURES.items() if each <= number}
    return mock.patch.dict(FORMAT_FEATURES, known, clear=True)
