"""What a limited client may do.  Its certificate says so (``_transport/identity.py``)."""

from typing import NamedTuple

from trio_raft._errors import PermissionDenied


class Rights(NamedTuple):
    """The access rights of a client that is limited to one namespace.  An unrestricted client has None instead."""

    namespace: str
    may_write: bool

    @property
    def uri(self) -> str:
        """These rights as a URI, which is the only name in the client's certificate.

        Earlier releases find no id in a URI with a query, and so refuse the certificate.
        """
        return f"trio-raft://namespace/{self.namespace}?access={'write' if self.may_write else 'read'}"

    def denial(self) -> PermissionDenied:
        """The error for a forbidden call.  It is always the same, so it reveals nothing outside the namespace."""
        return PermissionDenied(
            f"this client's certificate is limited to {'' if self.may_write else 'reading in '}the namespace "
            f"{self.namespace!r}, and does not permit this call. Use a certificate that does"
        )


def namespace_of(rights: Rights | None) -> str:
    """The namespace under which a client's usage is counted; empty for an unrestricted client."""
    return "" if rights is None else rights.namespace
