"""Trio in a thread of its own, for programs on asyncio and on no event loop at all.

Reading order: ``thread`` (calls and blocks that cross), ``from_asyncio``, ``blocking``, ``feed``, ``gunicorn``
(its reloads).

For web servers: ``web_requests`` (what a request has written) and ``shared`` (one answer for many probes).
"""
