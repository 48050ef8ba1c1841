"""A seeded generator of deploys: ``python -m tests.deploys``.

For any change of a class's or a database's annotations and records, allowed or not:

1. No call stops a member whose class the leader knew.  A refused or stopped member starts again with its earlier class.
2. Equal data is equal: nobody is fenced, no replay is refused, and ``verify`` compares unless a value was converted.
3. A changed type excuses only what it can explain, and the log names each attribute that a check skips.
4. A restore changes no stored value, beyond the manual's conversions.
5. Doing what a refusal says breaks none of these rules.

Besides, a change that the manual allows is not refused, and a deploy that works on the last release works here.

Reading order: ``model`` has the types and programs, ``changes`` the changes, and ``drawing`` draws a ``Deploy`` of
both.  ``source`` makes a ``Case`` of that, which is plain data.  ``trial`` runs a case on ``members``, and judges it by
the ``oracle``.  ``verdicts`` adds the ``release``, the advice and the list of ``exceptions``.  ``shrinking`` is last.
"""
