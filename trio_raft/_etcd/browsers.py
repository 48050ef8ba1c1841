"""Refuses requests from web pages, because a browser can reach loopback and may have a client's certificate.

A browser sends ``Origin`` with each POST, and a page cannot prevent that.  The check of ``Host`` also stops the GET of
a page whose own name was made to resolve to this machine (DNS rebinding).

Without TLS, ``Host`` must be an IP address, ``localhost``, or a host of ``--etcd``, ``--etcd-url``, ``--etcd-hosts`` or
the member's address.  Names that only the local network resolves pass too: those without a dot, or that end in
``.local``, ``.internal`` or ``.svc``.  On loopback, they pass only from a proxy.
"""

import functools
import ipaddress
import re
from collections.abc import Collection

from trio_raft._etcd.http_parser import Headers
from trio_raft._etcd.replies import Code, Refusal

_PRIVATE_NAME = re.compile(r"[^.]*|.*\.(internal|local|svc)")
"""Matches host names that only the local network can resolve."""


def refuse_pages(headers: Headers) -> None:
    """Raise Refusal if the request comes from a browser.

    With TLS no check of ``Host`` is needed, because a browser checks the name in the certificate.
    """
    # The fetch of Node.js sends Sec-Fetch-Mode, but neither of these.
    if b"origin" in headers or b"sec-fetch-site" in headers:
        raise Refusal(Code.PERMISSION_DENIED, "browsers are refused; send neither Origin nor Sec-Fetch-Site")


def refuse_pages_and_other_hosts(headers: Headers, *, names: frozenset[str], is_loopback: bool) -> None:
    """Raise Refusal if the request comes from a browser, or its ``Host`` header may not mean this server.

    ``names`` are this server's host names, in lower case.
    """
    refuse_pages(headers)
    host = headers.get(b"host", b"localhost")[:300]
    if not _is_own(host, names, accepts_private=not is_loopback or _is_from_proxy(headers)):
        raise Refusal(
            Code.PERMISSION_DENIED,
            f"without TLS, the host {host.decode('latin-1')!r} is refused; use an IP address, or put its name, "
            f"without a port, into the member's setting etcd_hosts or etcd_url",
        )


def _is_from_proxy(headers: Headers) -> bool:
    """Whether the request looks like one from a proxy such as nginx, which a web page cannot imitate.

    This matters because nginx sends the name of its upstream block as the host.
    """
    if headers.get(b":version") == b"1.0":
        return True  # No browser speaks HTTP/1.0, but nginx did until 1.29.6.
    # A browser names every port but 80, and always asks to keep the connection.  A page can change neither header.
    has_port = b":" in headers.get(b"host", b"")
    return not has_port and headers.get(b"connection", b"close").strip().lower() == b"close"


@functools.lru_cache(maxsize=64)
def _is_own(header: bytes, names: Collection[str], *, accepts_private: bool) -> bool:
    host = re.sub(r"\.?(:\d*)?\Z", "", header.decode("latin-1").strip().lower(), count=1)
    try:
        ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        # Containers reach each other by private names.  Their network can reach such a port anyway.
        return host == "localhost" or host in names or (accepts_private and bool(_PRIVATE_NAME.fullmatch(host)))
    return True
