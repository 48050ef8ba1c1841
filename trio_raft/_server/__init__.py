"""One Raft server at run time: its state, its journal, and the tasks that act on both.

``_rules/`` decides; the modules here wait, send, receive and write.  ``Server`` changes its state only in synchronous
steps.  The tasks call it, and wait for the journal where a promise needs the disk.

Ids such as (S5) or (N7) name the rules of correctness in ``docs/rules.md``.  "The paper" and "the dissertation" are
those of Raft; ``_rules/__init__.py`` has their titles.

The modules at this level start the tasks, so read them first: ``services`` (all tasks of a node), ``leader`` (those of
a leadership) with ``leader_jobs``, ``version_switch`` and ``switch_trial``, ``peer_service`` (those of a connection),
``stores`` and ``startup`` (recovery) with ``recall``, ``guard`` (what keeps a state through deploys), ``listening``,
and ``round_trips``.

``core/`` has ``Server`` and its parts.  The tasks that act on it are in one package for each topic, which imports only
earlier ones: ``machine/``, ``reads/``, ``elections/``, ``snapshots/``, ``trust/``, ``replication/``, ``membership/``,
``requests/``, ``status/``.
"""
