"""One Raft server at run time: its state, its journal, and the tasks that act on both.

``_rules/`` decides; the modules here wait, send, receive and write.  ``Server`` changes its state only in synchronous
steps.  The tasks call it, and wait for the journal where a promise needs the disk.

Ids such as (S5) or (N7) name the rules of correctness in ``docs/rules.md``.  "The paper" and "the dissertation" are
those of Raft; ``_rules/__init__.py`` has their titles.

Reading order:

1. The center: ``server`` (the state, and the answer to each request), ``journal`` (the only writer of the log),
   ``apply`` (the state machine) with ``machine_thread`` (a slow one) and ``sessions`` (commands that are sent twice),
   ``tickets`` (the callers' futures), ``change_lot`` (waiting for a change of the server).  Beside ``apply``:
   ``machine`` (its start and end), ``expiry``, and ``notes`` with ``machine_notes`` and ``history`` (what a restart
   cannot learn from the log), ``hooks`` (its optional methods).
2. Elections: ``election_timer``, ``election``, ``failure_detector``, ``transfer`` (the leader chooses its successor).
3. The leader: ``leadership`` (its state), ``leader`` (its tasks), ``command_check`` and ``log_time`` (what an entry
   needs before it is appended); for each follower, ``follower`` (the state), ``replication`` and ``heartbeat`` (the
   tasks), ``data_loss``.
4. What only a leader can promise: ``linearizable_reads``, ``lease``, ``jobs``.
5. Connections: ``peers`` (dialling, backoff), ``peer_service`` (answering) with ``reply_queue``.
6. Calls from elsewhere: ``leader_link`` and ``forwarding`` (a member passes calls on to the leader), ``leader_calls``
   and ``leader_service`` (the leader's side), ``client_service`` (programs outside the cluster), ``changes`` (programs
   that follow the committed commands).
7. Snapshots: ``snapshots`` (the newest one, and log compaction), ``snapshot_taking``, ``snapshot_sending``,
   ``snapshot_receiving``, and ``snapshot_io`` below them.
8. Members: ``membership`` (changes, for the leader and its callers), ``joining`` (a server that asks to be a member),
   ``admission`` (the answer), ``addresses`` (where the others are), ``features`` (what they can read),
   ``member_limits`` (how much), ``change_guard`` (what a change needs first), ``recall`` (a removed server is added
   again), ``rivals`` and ``quarantine`` (a server of a second cluster serves nothing).
9. Start and end: ``startup`` (recovery), ``listening`` (the node's own address), ``bootstrap`` (the first start of a
   cluster), ``services`` (the tasks of a node), ``statistics``.
"""
