"""Who belongs to the cluster.

Reading order: ``reconfiguration``, ``change_guard``, ``joining``, ``admission``, ``bootstrap``.
"""
