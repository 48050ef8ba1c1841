"""Draws the steps of an emergency in sequence, on real files: ``python -m tests.emergencies``.

A seed draws a class or a database, one member or three, and a series of accidents.  After each, an operator does what
the messages say until the cluster serves again.  The rules:

1. No tool, start or node ends in an internal error.
2. What a message claims about the data is true, and a tool changes no directory that it only reads.
3. Obeying the messages ends with a serving cluster.
4. That cluster has every acknowledged order with the total that its caller was told, unless a message or the manual
   has said otherwise.

Reading order: ``shops`` has the program's codes, which run on ``members``.  ``orders`` knows what was acknowledged.
``messages`` has the texts that count, ``claims`` checks them, and ``tools`` runs the command line.  The ``operator``
obeys, and ``accidents`` draws what goes wrong.  A failure prints the ``story``.
"""
