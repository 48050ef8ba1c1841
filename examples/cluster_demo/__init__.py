"""The parts of ``examples/cluster.py``.

A controller starts one child process per node. They exchange JSON objects, one per line, over the child's standard
input and output. In reading order:

* ``machine``, ``node``: the program of a child: one node with a key-value store. This shows how to use the library.
* ``child``: one child process, seen by the controller: start, ask, pause, resume, kill.
* ``cluster``: all children: leader, event feed.
* ``ports``: draws and holds their ports.
* ``changes``: members are added, removed, replaced and wiped, and all are restarted one after the other.
* ``writes``: each attempt to write and its outcome; rate, latencies, failovers.
* ``verdict``: compares the acknowledged writes with the replicas.
* ``script``: the script language.
* ``live``, ``keys``: the live view and its keys.
* ``tour``: what happens instead if there is no terminal.
* ``arguments``: the command line.
* ``processes``: starts a child process, and exchanges JSON lines with it.
* ``output``: ends the program when nobody reads its output any more.

House rule: every wait for a child has a timeout, because a stopped process answers nothing.
"""
