"""This package runs Raft: it connects the rules of ``_rules/`` with a disk, a network and a clock.

``Server`` holds all state, and changes it only in synchronous steps.  Tasks wait for a timer or a message, and then
call it.  Each role has one task, and a change of the role cancels that task with all that it has started.

Reading order:

* ``core/`` has ``Server``, its journal, and the state that the tasks share.
* ``elections/`` has the tasks of a follower and of a candidate, and the transfer of a leadership.
* ``leader`` starts the tasks of a leader, and makes it step down when it has lost its majority.
* ``replication/`` copies the leader's log to each follower.
* ``reads/`` makes reads linearizable without a log entry.
* ``snapshots/`` replaces the old part of the log by a snapshot, and sends that to followers that need it.
* ``membership/`` founds a cluster, and changes its members.

A write is committed like this.  ``Server.append`` puts its entry into the log in memory, and queues it on the journal.
While the journal writes it, a ``Pipeline`` sends it to each follower.  A follower replies once it has synced the entry.
After each reply, and after the leader's own sync, ``Server.advance_commit`` checks whether a majority has it on disk.

House rule: this package imports the rest of ``_server/``, and ``_calls/``, only where a contract in
``importlinter.toml`` lists that import.
"""
