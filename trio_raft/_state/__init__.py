"""Saves, restores and hashes the state of a replicated class, as a graph of objects.

Arguments come from outside, so ``_values/`` encodes them strictly by their annotations.  A state is what the program's
own commands have built.  So this package stores each object by its own class, and once.  Annotations only say which
classes exist, and what becomes of stored values when a type changes.

What a state consists of:

* ``graph.py``: the stored form, and how its bytes are read.
* ``leaves.py``: values without parts, such as a ``Decimal``.
* ``layouts.py``: where the objects of one class keep their parts.
* ``declared.py``: the types that a class declares, and the classes that a snapshot may name.
* ``modules.py``: the modules of a class, and those that they import.
* ``large_tables.py``: shortens a module's source before it is parsed, also for the code hashes.
* ``constants.py``: the program's constants, which come back as themselves.

Saving it:

* ``writing.py``: from objects to frames, in short steps, while commands wait.
* ``numbering.py``: gives each object its number.
* ``pieces.py``: from frames to bytes, while commands go on.
* ``columns.py``: reads the attributes of many objects at once.
* ``paths.py``: where a value lies that cannot be saved.
* ``approximations.py``: notices about values that do not come back exactly.
* ``pitfalls.py``: warnings of a class without fields, and of a default that loses a shared object.
* ``zones.py``: time zones of other libraries.
* ``rebuilding.py``: attributes that cannot be saved, and that a constructor makes.

Restoring it:

* ``lazy.py``: loads the classes and constants that the program loads at their first use.
* ``unfinished.py``: the imports in progress, for which a lazy load would wait.
* ``fitting.py``: converts a graph that was written with other types.
* ``enum_members.py``: refuses stored members of enums whose values have shifted.
* ``set_order.py``: sorts a set that becomes a sequence.
* ``building.py``: from a graph to objects.
* ``shared_names.py``: lets restored records share the names of their attributes.
* ``computing.py``: new fields that a constructor computes.
* ``caches.py``: cached properties that a constructor assigns.
* ``sealing.py``: builds tuples, frozen sets and keys that lie on cycles.
* ``hash_costs.py``: refuses keys whose hashes would never end.

Comparing it:

* ``hashing.py``: the digest of a graph.
* ``topology.py``: which parts count for the digest, and which objects lead to a cycle.
* ``fingerprints.py``: the bytes that stand for a leaf or a key in the digest.
* ``sums.py``: the digest's sums of hashes, one for each attribute and field.
* ``factories.py``: which entries of a ``defaultdict`` are blank, as if a query had only read their keys.
* ``blanks.py``: hides blank entries from the digest.
* ``type_sorts.py``: the sorts of value that a class declares, whose change may explain another digest.
* ``held_sorts.py``: the sorts that a state really holds.
* ``shallow.py``: a quick copy of a small state, to notice a change and undo it.

House rule: no function recurses along the data, and a loop over many objects of one class runs in C if it can.
"""
