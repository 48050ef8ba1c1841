"""This package has ``Server`` and the state that Raft's tasks share.  The other folders of ``raft/`` act on it.

Reading order:

* ``server`` changes term, role and log, and answers the requests of peers.
* ``journal`` writes those changes to disk, and ``reply_queue`` holds a follower's replies until they are durable.
* ``proposals`` decides whether a command is appended, waits or is refused.  ``backlog`` bounds the work in the log.
* ``leadership``, ``follower_progress`` and ``confirmations`` hold the state that ends with a leadership.
* ``accepted`` holds the commands that a leader must run before it appends them, and ``batch_waits`` waits for those.
* ``follower_work`` is the base of the classes that serve one follower.
* ``switch_gate`` holds back a leader's callers around a switch of the machine's version.
* ``election_timer`` says when to campaign, and ``candidacy`` remembers how the last round went.
* ``standing`` says whether this server may take part in its cluster.
* ``snapshot_state``, ``snapshot_timing`` and ``snapshot_io`` know the snapshots, and compact the log.
* ``peers`` and ``addresses`` connect to the other members, and ``dialling`` to addresses that the user gave.
* ``change_lot`` lets tasks wait until the server has changed.
"""
