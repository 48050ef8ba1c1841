"""An exhaustive search: every execution of a small cluster, with each decision made by the shipped ``_rules``.

The simulator runs the whole server, along the few paths that its seeds choose.  This search runs only the rules, along
every path within small bounds.  Each search begins in term 1, with a leader and one committed entry.  In every state:

* each server that could win an election has every committed entry;
* every living majority (docs/contributing/rules.md) has a server that could win;
* no leader would answer a request for a read index without a round, if it lacks a commit from before that read;
* no two servers lead one term or have committed different entries, and no rule raises an error.

The slow tests run the searches of ``QUICK`` below 30,000 states, and ``make soak`` all.  ``python -m tests.search``
runs those of ``LONG``, in about six minutes of CPU time and over 500 MB, or takes bounds such as
``voters=3 learners=1 terms=2 entries=2 changes=1``.

The search proves nothing beyond its bounds, and its model leaves out:

* timers, leader stickiness, the wait for pre-votes, and M7: a server *could* win, but perhaps none does in time;
* the admission of a server that was never a member;
* delayed, duplicated and pipelined messages, except one request for a read index;
* unsynced writes, and disks that hang, fill up or are replaced by an old copy;
* snapshots, the rounds of reads, leases, leadership transfer, sessions and the first start;
* the code of ``_server/`` and the handshake.

Reading order:

* ``server.py``: a server as an immutable value, and the thin glue that hands it to the rules;
* ``steps.py``: a cluster, and everything that can happen to it next;
* ``properties.py``: what must hold in every cluster that can be reached;
* ``search.py``: the bounds, and the search: breadth first, so the trace of a violation is a shortest one.

``trust/`` is a search of its own, for members whose states differ.

House rule: the model decides nothing that a rule decides.  It only repeats what ``_server/`` does between the rules.
"""
