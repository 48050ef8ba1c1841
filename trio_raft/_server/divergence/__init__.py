"""This package finds a member whose state has diverged, keeps it from serving, and repairs it (V1 to V7).

Raft makes the logs equal, but not the states: a command may read a clock, or a deploy may change what it does.  So
members compare their states, and one that differs from a majority is *fenced*: it serves no reads and no commands.
So is a database's member on which a leader's SQL goes otherwise.  It halts there, whoever of the two is wrong.

A fenced member still votes and stores entries.  That is safe, because a vote or an acknowledgement speaks only of the
log, and the log is right whatever the program has computed from it.  It is also needed.  A bad deploy may fence one of
three members, and if that one stopped voting, the next failure would cost the quorum.  What the member must not do is
stay leader, because a leader answers from its own state.  So it campaigns last, and if it wins, it only sends its log
and hands over.

A member's *trust* says how sure it is that its own state is right; it has nothing to do with security.
``_rules/trust.py`` has the table of what a member may do at each level; read it first.  Reading order:

* ``member_trust`` stores this member's trust, and holds the permissions that the rest of the server asks.
* ``outcomes`` keeps a cheap checksum of what each command has done.
* ``mismatches`` lets the leader compare these checksums, and ask for digests if they differ.
* ``hashing`` computes the digest of a whole state, and ``digests`` keeps the latest ones.
* ``tolerated_differences`` decides which differences of two digests a deploy can explain.
* ``replay_record`` holds what a replay must do again after a restart.  ``recording`` writes that record, and
  ``replay_check`` compares the replay with it.
* ``refusal`` asks for the leader's state after a replay that has differed.
* ``advice`` words the remedies that ``status`` gives.
* ``tasks/`` runs the comparisons, which change the trust.
* ``repair/`` gives all members one state again, when the operator asks.
"""
