"""A call's way to the leader.

Reading order: ``forwarding``, ``leader_service``, ``client_service`` with ``client_connection``, ``client_queries``
and ``beats``, ``waiting``, ``bounds``.
"""
