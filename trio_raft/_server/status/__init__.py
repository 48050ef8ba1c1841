"""This package tells an operator how all members are, what is wrong, and whether their states are equal.

Nothing here changes what a server does; ``divergence/`` acts on a difference of states.  Reading order:

* ``reporting`` makes one member's report of itself.
* ``disks`` and ``figures`` add what its disks and its state machine show.
* ``gathering`` asks all members for their reports.
* ``judging`` turns the answers into the problems and the health of the cluster.
* ``refusals`` finds who is at fault for a failed handshake, and ``client_limits`` which limit clients have reached.
* ``listing`` asks all members for their clients.
* ``comparing`` says whose state differs, by the digests in the reports.
"""
