"""This package measures disks and links, so that a node can adapt to their speed.

It decides when work happens and who should lead, never what commits.  Reading order:

* ``in_flight_limit`` bounds the bytes of commands that are in flight.
* ``round_trip_estimate`` tells a reply that has queued from one that comes from far.
* ``quick_writes`` lets the event loop wait for an unbatched write on a quick disk.
* ``late_followers`` sends one caller's entries at once only to a majority.
* ``slow_disk`` notices a slow disk, and lets its leader hand over.
* ``slow_links`` tracks the round trips that are too long for the timeouts.
* ``shortages`` waits out a full disk, or a lack of file descriptors.
* ``log_sizes`` counts the bytes of the log, to bound what a compaction leaves.
"""
