"""What a limited client may do.  Its certificate says so (``_transport/identity.py``)."""

from typing import NamedTuple

from trio_raft._errors import PermissionDenied


class Rights(NamedTuple):
    """A client that has all rights has None in place of this."""

    namespace: str
    may_write: bool

    @property
    def uri(self) -> str:
        """The certificate's only name.  Earlier releases find no id in a URI with a query, and so refuse it."""
        return f"trio-raft://namespace/{self.namespace}?access={'write' if self.may_write else 'read'}"

    def denial(self) -> PermissionDenied:
        """The same for every call, so that it tells nothing about what is outside."""
        return PermissionDenied(
            f"this client's certificate is limited to {'' if self.may_write else 'reading in '}the namespace "
            f"{self.namespace!r}, and does not permit this call. Use a certificate that does"
        )


def namespace_of(rights: Rights | None) -> str:
    """Under which name a member counts the client; empty for all rights."""
    return "" if rights is None else rights.namespace
