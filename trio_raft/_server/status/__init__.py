"""What operators want to know: the state of all members, their problems, and whether their states are equal.

Reading order: ``reporting`` (one member about itself), ``disks`` and ``figures`` (its disks and its state machine),
``gathering`` (asking all), ``refusals`` (who is at fault), ``judging`` with ``client_limits`` (what follows from the
answers), ``listing`` (all clients), ``verifying`` with ``comparing`` (digests).  Only their verdict changes what a
server does.
"""
