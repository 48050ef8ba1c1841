"""A ready-made replicated store: keys, leases, locks and queues::

    async with trio_raft.store.open_store("data") as store:    # one node; with a Config, a member of a cluster
        async with store.lock("report", ttl=10) as lock:       # cancelled if the lease is lost
            await store.put("report/owner", "worker-1", holding=lock)

``connect_store`` gives the same ``Store`` to programs outside the cluster.  ``trio_raft.aio`` and ``trio_raft.sync``
have both functions for asyncio and for plain Python.
"""

# Reading order, from the bottom up: _errors; _format (what users' logs contain); _log; _machine (the replicated
# state); _host (what a member does beside it); _store_machine (the public class of both); _typed (typed values);
# _client (the caller's side); _background (mirrors, singletons and workers); _store (the calls); _opening.  raw is a
# second view of the keys, in etcd's terms.

import sys

from trio_raft import (
    TLS,
    Config,
    ConfigurationError,
    NoLeader,
    OutcomeUnknown,
    PermissionDenied,
    RaftError,
    Rejected,
    Timeouts,
)
from trio_raft.store._background.mirror import Mirror
from trio_raft.store._client.leases import Job, Lease, Lock
from trio_raft.store._client.values import (
    Add,
    Batch,
    Change,
    Delete,
    Holder,
    Item,
    JobInfo,
    JobStatus,
    LockInfo,
    NamespaceUsage,
    Page,
    Push,
    Put,
    QueueInfo,
    Usage,
)
from trio_raft.store._client.watch import Watch
from trio_raft.store._errors import Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._opening import connect_store, open_store, use_store
from trio_raft.store._store import Store
from trio_raft.store._store_machine import StoreMachine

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
    "JobStatus",
    "Usage",
    "NamespaceUsage",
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
    "PermissionDenied",
]

# Show classes under their public module, but not for Sphinx, which finds attribute docstrings only in ``__module__``.
if "sphinx.ext.autodoc" not in sys.modules:
    for _name in __all__:
        if isinstance(globals()[_name], type) and globals()[_name].__module__.startswith(__name__):
            globals()[_name].__module__ = __name__
del sys
