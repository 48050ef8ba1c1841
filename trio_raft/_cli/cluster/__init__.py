"""The commands for a running cluster: ``status``, ``member``, ``transfer``, ``events``, ``backup`` and ``verify``.

Reading order: ``arguments``, ``commands``, ``connection`` (to the node's control socket, which ``_control/`` serves),
``output`` (text for people), ``backup`` (the file that this command writes), ``repair``.  ``trio-raft sql`` has
``sql``, ``sql_input``, ``sql_listings``, ``sql_output`` and ``sql_prompt``.
"""
