"""The commands that are clients of a store.

Reading order: ``arguments``, ``connection`` (how a command reaches the store) with ``advice`` (its refusals, for a
shell), ``keys`` (``get``, ``delete``, ``list`` and ``watch``) with ``putting`` and ``values`` (as text and JSON),
``lock`` with ``process_group`` (the command that it runs) and ``period`` (its option ``--every``).  Then what operators
use: ``quota`` with ``shares`` (what fills the store), ``locks``, ``queues``, ``schedules``, ``clients``, and
``namespaces`` with ``namespace_usage``; all with ``output`` (tables and JSON) and ``destroying`` (asking first).
``location`` and ``directory`` serve the options ``-d`` and ``--config``.
"""
