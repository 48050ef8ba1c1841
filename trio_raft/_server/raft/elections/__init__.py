"""Who leads.

Reading order: ``election``, ``failure_detector``, ``transfer``.
"""
