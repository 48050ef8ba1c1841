"""A ready-made replicated store: keys, leases, locks and queues::

    async with trio_raft.store.open_store("data") as store:    # one node; with a Config, a member of a cluster
        async with store.lock("report", ttl=10) as lock:       # cancelled if the lease is lost
            await store.put("report/owner", "worker-1", holding=lock)

``connect_store`` gives the same ``Store`` to programs outside the cluster.  ``trio_raft.aio`` and ``trio_raft.sync``
have both functions for asyncio and for plain Python.

The store uses only public names of ``trio_raft``, so it is also a model for your own state machine.  Reading order:
``_commands``, ``_commands_v2`` and ``_batches`` (the formats and their limits); ``_machine``, ``_listing`` and
``_figures`` (effects); ``_state`` with ``_keys``, ``_history``, ``_leases`` and ``_jobs`` (the replicated state); then
``_store`` with ``_calls``, ``_batcher``, ``_writes``, ``_holding``, ``_blocks``, ``_watch``, ``_values``, ``_typed``
and ``_opening`` (the caller's side); last ``_background`` with ``_mirror``, ``_singleton``, ``_holder`` and ``_worker``
(what is built from those calls).
``raw`` is a second view of the keys, in etcd's terms, with ``_operations``, ``_transactions``, ``_raw_answers``,
``_numbered_leases`` and ``_records``.
``_own`` and ``_with_own`` are apart: they run your own machine beside the store, with the help of ``trio_raft._guest``.
"""

import sys

from trio_raft import TLS, Config, ConfigurationError, NoLeader, OutcomeUnknown, RaftError, Rejected, Timeouts
from trio_raft.store._errors import Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._holding import Job, Lease, Lock
from trio_raft.store._machine import StoreMachine
from trio_raft.store._mirror import Mirror
from trio_raft.store._opening import connect_store, open_store, use_store
from trio_raft.store._store import Store
from trio_raft.store._values import (
    Add,
    Batch,
    Change,
    Delete,
    Holder,
    Item,
    JobInfo,
    LockInfo,
    Page,
    Push,
    Put,
    QueueInfo,
    Usage,
)
from trio_raft.store._watch import Watch

__all__ = [
    "open_store",
    "connect_store",
    "use_store",
    "Store",
    "StoreMachine",
    "Put",
    "Delete",
    "Add",
    "Push",
    "Item",
    "Page",
    "Watch",
    "Batch",
    "Change",
    "Mirror",
    "Lease",
    "Lock",
    "Holder",
    "Job",
    "LockInfo",
    "QueueInfo",
    "JobInfo",
    "Usage",
    "Conflict",
    "LeaseLost",
    "HistoryGone",
    "StoreFull",
    "InvalidArgument",
    # From trio_raft, so that one import is enough.
    "Config",
    "Timeouts",
    "TLS",
    "RaftError",
    "ConfigurationError",
    "NoLeader",
    "OutcomeUnknown",
    "Rejected",
]

# Classes show as programs import them.  But Sphinx finds the docstrings of attributes only in ``__module__``.
if "sphinx.ext.autodoc" not in sys.modules:
    for _name in __all__:
        if isinstance(globals()[_name], type) and globals()[_name].__module__.startswith(__name__):
            globals()[_name].__module__ = __name__
del sys
