"""This package keeps a member from serving, giving or losing a state that is in doubt (V1 to V6).

Raft makes the logs equal, but not the states: a command may read a clock, or a deploy may change what it does.  So
members compare their states, and one that differs from a majority is *fenced*: it serves no reads and no commands.

A fenced member still votes and stores entries.  That is safe, because a vote or an acknowledgement speaks only of the
log, and the log is right whatever the program has computed from it.  It is also needed.  A bad deploy may fence one of
three members, and if that one stopped voting, the next failure would cost the quorum.  What the member must not do is
stay leader, because a leader answers from its own state.  So it campaigns last, and if it wins, it only sends its log
and hands over.

``_rules/trust.py`` has the table of what a member may do; read it first.  Reading order:

* ``member_trust`` stores this member's trust, and holds the permissions that the rest of the server asks.
* ``outcomes`` keeps a cheap checksum of what each command has done.
* ``mismatches`` lets the leader compare these checksums, and ask for digests if they differ.
* ``digests`` keeps the hashes of whole states.  Their comparison in ``status/verifying.py`` changes the trust.
* ``excuses`` decides which differences of two digests a deploy can explain.
* ``replay_record`` holds what a replay must do again after a restart.
* ``refusal`` asks for the leader's state after a replay that has differed.
* ``advice`` words the remedies that ``status`` gives.

``_server/snapshots/keeping.py`` saves a state that is in doubt before a leader's snapshot replaces it.
"""
