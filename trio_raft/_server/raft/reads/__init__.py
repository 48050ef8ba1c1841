"""This package makes reads linearizable without a log entry (paper 8, dissertation 6.4).

A leader may have been deposed without knowing it.  So before it answers from its state, it must prove that it still
leads.  ``_rules/reads.py`` has the rules.

Reading order:

* ``read_index`` makes a read wait for that proof, and for the state machine.
* ``confirming`` gets the proof from a majority.
* ``lease`` does without that round trip, by relying on clocks.
"""
