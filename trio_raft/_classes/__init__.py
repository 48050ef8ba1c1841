"""Replicated methods: a ``StateMachine`` whose commands, queries and snapshots come from its class statement.

* ``machine.py``: ``Replicated``, which applies a call by calling its method.
* ``host.py``: what a node does for such a class, such as the checks at its start.
* ``methods.py``: the decorators ``command`` and ``query``.
* ``class_body.py``: finds the methods and the state in a class statement, and refuses mistakes.
* ``declaration.py``: their types and codecs.
* ``failures.py``: which exceptions of a method are rejections.
* ``query_guard.py``: notices a query that changes the state.
* ``capture.py``: a quick copy of the state, for snapshots and digests.
* ``digest.py``: that copy as a digest needs it.
* ``sharing.py``: objects that the state holds in several places.
* ``defaults.py``: the defaults of the fields and parameters in a type.
* ``snapshots.py``: the state as bytes, and back.
* ``evolution.py``: defaults that must stay, because stored data relies on them.
* ``enums.py``: enums whose names and values have shifted.

``_values/method_calls.py`` has the encoding of calls, and ``_calls/method_results.py`` that of results.
"""
