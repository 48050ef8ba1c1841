"""Stores and nodes for plain Python: scripts, web applications such as Django's, notebooks::

    with trio_raft.sync.connect_store("127.0.0.1:7101") as store, store.lock("report") as lock:
        store.put("report/owner", "worker-1", holding=lock)

The calls block, and many threads may share a store.  ``trio_raft.store.Store`` describes each call.  Here they also
take a duration as ``timeout``, and raise TimeoutError after it.  A timeout or Ctrl-C has the effect of a cancel.  With
``timeout=0``, ``lease``, ``lock``, ``take`` and a watch ask the cluster once, and get what is there now.  The cluster
still has 3 s to answer.

Plain code cannot be cancelled when its lease is lost.  Call ``lock.check()``, or look at the event ``lock.lost``.  The
end of the block raises LeaseLost.

``open_node`` runs a state machine of your own, in the same style.  That machine, and the functions that you pass to
``read`` and ``wait_for``, run in the node's thread; ``Node.read`` says which reads run in yours.

Log handlers run in the node's threads too, where ``close`` and any call that waits for the node raise RuntimeError.
With ``timeout=0``, a node's iterators, tickets and methods such as ``wait_leader`` return only what is already there.

If a method of your machine hangs without holding the GIL, a timeout still ends a call, at most about half a second
late.  A call without a timeout waits until you close the node.

In a forked child, ``check()`` of an inherited lock raises LeaseLost, and an inherited mirror or node raises
RuntimeError.  Python 3.12 warns if a process with threads forks.  To avoid that, make no call before the fork.
"""

from trio_raft._bridge.feed import Feed
from trio_raft._errors import show_public_names
from trio_raft.store import (
    TLS,
    Add,
    Batch,
    Change,
    Config,
    ConfigurationError,
    Conflict,
    Delete,
    HistoryGone,
    Holder,
    InvalidArgument,
    Item,
    Job,
    JobInfo,
    JobStatus,
    Lease,
    LeaseLost,
    Lock,
    LockInfo,
    Mirror,
    NamespaceUsage,
    NoLeader,
    OutcomeUnknown,
    Page,
    PermissionDenied,
    Push,
    Put,
    QueueInfo,
    RaftError,
    Rejected,
    StoreFull,
    Timeouts,
    Usage,
)
from trio_raft.sync._feeds import EventReceiver
from trio_raft.sync._leadership import LeadershipScope
from trio_raft.sync._node import Node, open_node
from trio_raft.sync._store import Store, Watch, connect_store, open_store
from trio_raft.sync._writes import Session, Ticket

__all__ = [
    "open_store",
    "connect_store",
    "Store",
    "Watch",
    "open_node",
    "Node",
    "Session",
    "Ticket",
    "Feed",
    "EventReceiver",
    "LeadershipScope",
    # From trio_raft.store, so that one import is enough.
    "Put",
    "Delete",
    "Add",
    "Push",
    "Item",
    "Page",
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

Feed.__module__ = __name__  # Feed is defined in a lower layer, because a SyncClient has feeds too.
show_public_names(__name__, globals())
del show_public_names
