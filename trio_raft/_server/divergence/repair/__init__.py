"""This package runs the operator's ``repair``, which makes the members' states equal again without a restart (V7).

``_rules/repair.py`` decides each step; read it first.  Reading order:

* ``director`` compares the states, asks that rule, and gives the orders.
* ``facts`` reads what the rule needs from the members' reports.
* ``wording`` tells the operator why a step is refused, and how to choose a state.

``refusal.py`` has the side of the member that gets an order.
"""
