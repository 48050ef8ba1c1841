"""The parts of the benchmarks that start the child programs of ``../programs``, measure them, and print tables.

In reading order:

* ``children``: one child process, with requests and answers.
* ``machine``: processor time, memory, ports, the disk.
* ``delays``: slower syncs and longer links.
* ``systems``: the systems that are compared, and how a cluster of each starts.
* ``queue_peers``: the same for arq and pgqueuer.
* ``interleaving``: rounds, in which all systems take turns.
* ``outside``: clients in their own processes.
* ``writes``: embedded writes, and the figures of any load.
* ``plain``: several clients in plain Python, measured as one.
* ``clients``, ``store``, ``store_size``, ``store_steady``, ``fleet``, ``gateway``, ``gateway_watchers``,
  ``workers``, ``schedules``, ``replicated``, ``sqlite``, ``subscribers``, ``embedded``, ``costs``, ``nodes``,
  ``bursts``, ``failover``: one measurement each.
* ``replicated_size``, ``sqlite_size``: the large states of ``replicated`` and ``sqlite``.
* ``overview``: ``store`` and ``writes`` in one run and one table.
* ``monitoring``: what scrapes cost, for ``throughput.py``.
* ``cpu_turns``: two checkouts that take turns, for ``sqlite_cpu.py`` and ``class_cpu.py``.
* ``snapshots_cluster``, ``snapshots_install``: the cluster and the measurements of ``snapshots.py``.
* ``measures``: the list of the measurements, with their defaults.
* ``tables``, ``program``: tables, options and signals.
"""

import sys
from pathlib import Path

# ``children`` starts processes with a module of the example cluster, which is not an installed package.
sys.path.append(str(Path(__file__).resolve().parents[2] / "examples"))
# The child programs are scripts that import each other. A benchmark imports them by the same names, after this package.
sys.path.append(str(Path(__file__).resolve().parents[1] / "programs"))
