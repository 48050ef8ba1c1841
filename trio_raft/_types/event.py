"""``Event``, and the events of the code that clients share with nodes: the certificates and the event hub.

``trio_raft.events`` exports these, and defines all others.  A client does not import it, and so starts sooner.
"""

import logging
import sys
from typing import ClassVar

import attrs


class Event:
    """Base class of all events."""

    __slots__ = ()

    logger: ClassVar[str]
    """The name of the logger that writes the event."""
    level: ClassVar[int]
    """The level of the log line."""

    def __init_subclass__(cls, *, subsystem: str = "", level: int = logging.INFO) -> None:
        # attrs makes each class a second time, with slots and without these arguments; that one has the attributes.
        if subsystem:
            cls.logger = f"trio_raft.{subsystem}"
            cls.level = level


@attrs.frozen
class CertificateExpires(Event, subsystem="transport", level=logging.WARNING):
    """The certificate of this node, or that of a CA in its chain, expires soon, or has expired.

    Published when a quarter of its lifetime is left, or 20 days if that is less; again at a tenth, or 3 days if that is
    less; and when it has expired.
    """

    expires: str
    """When the certificate expires: date and time in UTC."""
    expired: bool
    authority: str = ""
    """The subject and the file of the CA's certificate that expires; empty if it is this node's own."""

    def __str__(self) -> str:
        which = f"the certificate of its CA {self.authority}" if self.authority else "its certificate"
        if self.expired:
            return f"{which} has expired ({self.expires}): new connections fail until the file is renewed"
        return f"{which} expires at {self.expires}: renew the file before then. It is loaded without a restart"


@attrs.frozen
class CertificateRenewed(Event, subsystem="transport"):
    """The files of ``Config.tls`` have changed, and were loaded."""

    expires: str
    """When the new certificate expires: date and time in UTC."""

    def __str__(self) -> str:
        return f"has loaded its changed certificates; its own one is valid until {self.expires}"


@attrs.frozen
class CertificateNotLoaded(Event, subsystem="transport", level=logging.ERROR):
    """The files of ``Config.tls`` have changed, but cannot be used.  The old ones stay in use."""

    problem: str

    def __str__(self) -> str:
        return f"keeps its old certificates, because the changed files cannot be used: {self.problem}"


@attrs.frozen
class ProblemsOmitted(Event, subsystem="transport", level=logging.WARNING):
    """A peer caused so many problems of one kind within a minute that only the first ones were published."""

    host: str
    """The peer that caused the problems: the host that it connected from, or its member id."""
    kind: str
    """The type of the events that were omitted; for refused connections, also the refusal's code."""
    count: int

    def __str__(self) -> str:
        return f"omitted {self.count} more events of the last minute about {self.host or 'unknown hosts'}: {self.kind}"


@attrs.frozen
class LoopBlocked(Event, subsystem="node", level=logging.WARNING):
    """One call blocked the event loop, and with it the heartbeats, for longer than ``loop_blocked_threshold``.

    A call shorter than ``heartbeat_timeout`` causes no election.  Split the call, or raise this timeout.
    """

    call: str
    """What blocked the loop: the state machine's ``apply`` or ``snapshot``, a query, a read function, a log handler or
    an inline write of the log; or what else took the time: a garbage collection, or a freeze of the whole process.
    The name of a replicated method follows in parentheses."""
    seconds: float

    def __str__(self) -> str:
        return (
            f"{self.call} blocked the event loop for {self.seconds:.3f} s. If that is your code, make it faster, or "
            f"split it. If a leader is blocked for longer than timeouts.heartbeat_timeout (1 s by default), the other "
            f"members elect a new leader"
        )


# Sphinx finds the docstrings of attributes only in the source of ``__module__``.
if "sphinx.ext.autodoc" not in sys.modules:
    for _kind in Event, CertificateExpires, CertificateRenewed, CertificateNotLoaded, ProblemsOmitted, LoopBlocked:
        _kind.__module__ = "trio_raft.events"
