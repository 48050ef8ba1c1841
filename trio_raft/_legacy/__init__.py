"""This package has the layouts of earlier releases, which stored data still needs.

What users have stored with any release must open, so nothing here is ever deleted.  But nobody needs this package to
understand today's code.  ``_formats.py`` has the rules that differ by format, and ``importlinter.toml`` lists each
module that calls into this package.

* ``class_snapshots`` and ``shared_objects``: a class's snapshots in format 1.
* ``fence_notes``: the fence of a member of 0.7.0.
* ``hash_generation_2``: the code hashes of 0.18.0 and 0.19.0.
* ``marks`` and ``switches``: what the members agree on, before format 6.  These are also still written.
* ``triggers``: the entries that 0.7.0 has applied to a database.
* ``unnamed_ranges``: which build has logged which entries, before format 6.
"""
