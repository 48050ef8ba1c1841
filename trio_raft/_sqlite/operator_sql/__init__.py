"""This package serves ``trio-raft sql``, with which an operator reads and changes rows without a method of the class.

* ``operator_requests.py``: answers a read, a dry run or a write on one member.
* ``operator_command.py``: the command that carries a write through the log.
* ``operator_statements.py``: runs the statements, and gives their answer as JSON.
"""
