"""A call's way to the leader.

Reading order: ``forwarding``, ``leader_service``, ``late_outcomes``, ``client_service`` with ``client_connection``,
``client_queries``, ``client_guard`` and ``beats``, ``waiting``, ``subscribers``, ``bounds``.
"""
