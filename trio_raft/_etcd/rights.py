"""Permission checks for etcd clients whose certificate is limited to one namespace (A7).

The store's own rules decide, and keys get no namespace prefix added.

Any client may ask for the members, the status, the version and the health.  A limited client must let the gateway
choose its leases' ids, because an id shows the namespace.  The clients of a blocked namespace get HTTP 403 with the
code 9, after which Patroni keeps trying.

House rule: a call that is not in ``CHECKED`` is refused.  Add one only if it asks its ``Caller``, or has no data.
"""

from trio_raft._etcd.replies import Code, Refusal
from trio_raft._types.rights import Rights
from trio_raft.store._format import namespaces

DENIED = "etcdserver: permission denied"

CHECKED = frozenset(
    [
        *("kv/range", "kv/put", "kv/deleterange", "kv/txn", "watch"),
        *("lease/grant", "lease/keepalive", "lease/revoke", "kv/lease/revoke"),
        *("lease/timetolive", "kv/lease/timetolive", "lease/leases", "kv/lease/leases"),
        *("cluster/member/list", "maintenance/status", "auth/authenticate", "version", "health"),
    ]
)


class Caller:
    """The permissions of one connection's client.  Each ``require_`` method raises Refusal if they do not suffice."""

    def __init__(self, rights: Rights | None = None) -> None:
        self._rights = rights
        self.namespace = "" if rights is None else rights.namespace
        """The namespace to which the client is limited, or "" if it has all rights."""
        self._prefix = "" if rights is None else f"{rights.namespace}/"

    def may_use(self, operation: object) -> bool:
        return self._rights is None or namespaces.permits(self._rights.namespace, operation)

    def require_call(self, name: str) -> None:
        self._require(self._rights is None or name in CHECKED, writes=False)

    def require_operation(self, operation: object, *, writes: bool) -> None:
        self._require(self.may_use(operation), writes=writes)

    def require_lease(self, lease: int, *, writes: bool) -> None:
        self._require(self._rights is None or namespaces.is_numbered_lease(self._prefix, lease), writes=writes)

    def _require(self, is_inside: bool, *, writes: bool) -> None:
        if not is_inside or (writes and self._rights is not None and not self._rights.may_write):
            raise Refusal(Code.PERMISSION_DENIED, DENIED)


WITH_ALL_RIGHTS = Caller()
