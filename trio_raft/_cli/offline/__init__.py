"""The commands for stopped nodes: ``init``, ``log``, ``snapshot``, ``reject``, ``recover`` and ``certificates``.

Reading order: ``arguments``, ``commands`` (which call ``_recovery/``), ``output`` (text for people), ``calls``
(a logged command as text), ``evaluated`` (a database's SQL as text), ``search`` (``--find``), ``certificates`` (a CA,
and the members' certificates), ``databases`` (``import``, ``export`` and ``vacuum``).
"""
