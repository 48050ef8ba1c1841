"""Draws faults mechanically, and runs the tests that reach each one: ``make mutate FILES=...``.

cosmic-ray makes the faults.  Its runner would start all tests anew for each, so this one collects them once, and forks.
No file is changed: a fork replaces the code of the loaded functions, whatever decorates them.  So a fault lies in the
body of a function, and the programs that a test starts do not have it.

Reading order: ``__main__``, ``sources``, ``faults``, ``reach``, ``forks``.
"""
