"""Committed entries become the machine's state here, and their outcomes reach callers and subscribers.

Raft's work ends when an entry is committed.  This package does the rest, which must have the same effect on every
member and in every replay.  It calls the program's code through ``machine/``.

In reading order, the task::

    apply               decides what comes next
    fetching            finds the records of the next batch
    batches             begins and ends a batch, and so advances ``last_applied``
    batch_applier       holds the parts that the next two share
    on_loop             applies a batch on the event loop
    in_thread           applies a batch in the thread of a slow machine
    throttle            pauses between two batches
    restoring           replaces the state by a snapshot

what one entry does::

    commands            takes a command to the machine
    session_commands    applies a command of a session only once
    method_traceback    shows its caller where it failed
    outcome_delivery    tells the caller, or stops the node
    control_entries     applies an entry without a command
    switches            migrates the state to a new version
    captures            copies the state at a mark, for a digest

time::

    log_time            is the clock by which the leader stamps entries
    machine_time        follows these stamps as entries are applied
    expiry              calls the machine's ``expire``

what the next start must know::

    machine_notes       keeps outcomes and expiries for a machine with its own storage
    applied_note        tells ``trio-raft reject`` which entries were applied
    lag_note            says how far log time was behind the wall clock

and what programs can follow::

    changes             reads the committed commands, for ``Node.changes``
    history             remembers what the log does not say about them
    outbox              collects the messages that a batch publishes
    message_buffer      keeps them for subscribers
"""
