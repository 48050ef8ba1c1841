"""The tasks for one follower.

Reading order: ``sending``, ``heartbeat``, ``data_loss``.
"""
