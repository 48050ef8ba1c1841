"""An exhaustive search: every execution of a small cluster, with each decision made by the shipped ``_rules``.

The simulator runs the whole server, along the few paths that its seeds choose.  This search runs only the rules, along
every path within small bounds.  docs/rules.md gives the bounds, and says what the model leaves out.

Reading order:

* ``server.py``: a server as an immutable value, and the thin glue that hands it to the rules;
* ``steps.py``: a cluster, and everything that can happen to it next;
* ``properties.py``: what must hold in every cluster that can be reached;
* ``search.py``: breadth first, so the trace of a violation is a shortest one.

House rule: the model decides nothing that a rule decides.  It only repeats what ``_server/`` does between the rules.
"""
