"""Which member does a certificate name?  (A1)

A certificate may name its owner in several ways: by DNS names, URIs and IP addresses.  It proves that a peer is a
certain member if one of these names is

1. the member's id, alone or as the last part of a URI: both ``n1`` and ``spiffe://example.org/shop/n1`` name n1; or
2. the host of the member's configured address.  This does not count if the certificate has the id of another member,
   or if another member has the same host.

A certificate with the URI ``trio-raft://member/ID`` proves that id alone.  Its other names are for HTTPS clients.

A certificate that has the id ``client`` is that of a client.  It proves nothing else, whatever other names it has: a
client must not act as a member.

A *limited* client has one name only, a URI such as ``trio-raft://namespace/shop?access=write``.  So an issuer that
drops a field cannot turn it into another client.  Beside a name that resembles this URI, no other one counts.

The configured address is the one in the committed configuration of the cluster, or else in the settings.  A new server
that knows no members yet asks at each address in its setting ``join`` which member is there.  What a peer says about
itself proves nothing, except where it cannot gain by it: a server that asks to join under a new id may name its host.
Neither wildcards nor the common name prove anything.

House rule: this module decides, and does no I/O.  ``handshake.py`` asks it.
"""

import re
from collections.abc import Collection, Mapping
from difflib import SequenceMatcher
from typing import Any
from urllib.parse import unquote

from trio_raft._errors import shown_id
from trio_raft._settings.names import canonical_host, host_and_port, is_namespace
from trio_raft._types.messages import CLIENT, ServerId
from trio_raft._types.rights import Rights

ONLY_ID = "trio-raft://member/"

SHOWN_NAMES = 4
"""The most names of a certificate that an error message shows."""
SHOWN_CHARACTERS = 80
"""The most characters of each certificate name that an error message shows."""


def why_not_proven(names: Collection[str], member: ServerId, addresses: Mapping[ServerId, str]) -> str:
    """Why a certificate with these names does not prove that its owner is this member; empty if it does.

    ``addresses``: the configured ``host:port`` of this member, if it has one, and of all others.
    """
    if is_limited(names):
        return _why_not_limited_client(names, member)
    ids = {id_ for name in names for id_ in _ids_in(name)}
    if CLIENT in ids and member != CLIENT:
        return f"its certificate is that of a client, not of {shown_id(member)}"
    if only := {name.removeprefix(ONLY_ID) for name in names if name.startswith(ONLY_ID)}:
        ids, names = only, only
    if member in ids:
        return ""
    if others := sorted(ids & addresses.keys()):
        return f"its certificate is that of {', '.join(others)}, not of {shown_id(member)}"
    if only or member not in addresses or not names_host(names, addresses[member]):
        return f"its certificate is not that of {shown_id(member)}, but names {_shown(names)}"
    host = host_of(addresses[member])
    if sharing := sorted(each for each, address in addresses.items() if each != member and host_of(address) == host):
        return f"its certificate names only the host, which {member} shares with {', '.join(sharing)}. Add the id to it"
    return ""


def is_limited(names: Collection[str]) -> bool:
    """Does one of a certificate's names look meant to limit a client to a namespace, even if it is malformed?"""
    names_client = any(CLIENT in _ids_in(name) for name in names)
    return any(_resembles_rights(name, names_client=names_client) for name in names)


def _resembles_rights(name: str, *, names_client: bool) -> bool:
    """Does this certificate name look like a URI that limits a client to a namespace, perhaps misspelt?

    ``names_client``: would the certificate have all rights if this name were ignored?
    """
    if not re.search(r"[:/?]", name):
        return False  # A host may have any name.
    text = re.sub(r"^\W*(ur[iln]:)*", "", unquote(name).lower())
    scheme, *rest = re.split(r":?/+" if "//" in text else r"[:/]+", text, maxsplit=1)
    first_word = re.split(r"[:/?#=]", "".join(rest))[0]
    if re.search(r"\bacces+[=:]\W*(read|write)", text):
        return True
    if not _is_like(scheme, "trioraft"):
        # Other systems have namespaces, too, and may name them in a member's certificate.
        return names_client and not {scheme, first_word}.isdisjoint({"namespace", "namespaces"})
    if "?" in text or first_word == "ns" or first_word.startswith("namespace") or _is_like(first_word, "namespace"):
        return True
    # Any other URI of this scheme may name an id.  If it does not name the client, it can only be meant as rights.
    return names_client and CLIENT not in _ids_in(name) and not name.startswith(ONLY_ID)


def _is_like(word: str, right: str) -> bool:
    """Does ``word`` differ from ``right`` in at most about two letters, apart from punctuation?"""
    letters = re.sub(r"[\W_]", "", word)[: 2 * len(right)]
    return letters == right or SequenceMatcher(None, letters, right).ratio() >= 0.75


def rights_in(names: Collection[str]) -> Rights | None:
    """The rights to which a certificate with these names limits a client; None if it sets no limit.

    Raises ValueError if the rights are malformed.
    """
    if not is_limited(names):
        return None
    found = re.fullmatch(r"trio-raft://namespace/(.*)\?access=(read|write)", next(iter(names)))
    if len(names) > 1 or found is None or not is_namespace(found[1]):
        raise ValueError(
            f"its certificate names {_shown(names)}, but a limited one has a single name: "
            f"{Rights('NAME', may_write=True).uri}, or the same with access=read"
        )
    return Rights(found[1], found[2] == "write")


def _why_not_limited_client(names: Collection[str], member: ServerId) -> str:
    try:
        rights_in(names)
    except ValueError as error:
        return str(error)
    return "" if member == CLIENT else f"its certificate is that of a limited client, not of {shown_id(member)}"


def _shown(names: Collection[str]) -> str:
    return ", ".join(repr(name[:SHOWN_CHARACTERS]) for name in sorted(names)[:SHOWN_NAMES]) or "nobody"


def names_host(names: Collection[str], address: str) -> bool:
    """Is the host of this ``host:port`` among the names of a certificate?"""
    return host_of(address) in {_as_host(name) for name in names if "*" not in name}


def _ids_in(name: str) -> tuple[str, ...]:
    """The ids that a name may stand for: itself, and the last part of the path of a URI."""
    scheme, _, rest = name.partition("://")
    if "*" in name or "?" in rest or "#" in rest:
        return ()
    _, slash, path = rest.partition("/")
    last = path.rpartition("/")[2]
    return (name, last) if scheme and slash and last else (name,)


def host_of(address: str) -> str:
    """The host of a ``host:port``, in the form in which hosts are compared."""
    return _as_host(host_and_port(address).host)


def _as_host(name: str) -> str:
    """Normalise a DNS name or an IP address, so that all its spellings compare equal."""
    # A link-local address may have its interface, which no certificate names.
    return canonical_host(name.partition("%")[0] if ":" in name else name)


def certificate_names(certificate: Mapping[str, Any] | None) -> frozenset[str]:
    """The names in a certificate, given as ``getpeercert`` of ``ssl.SSLSocket`` and of ``trio.SSLStream`` returns it.

    These are its subject alternative names: DNS names, URIs and IP addresses.  A transport of your own can return them
    from ``Transport.proven_names``.
    """
    alternatives = (certificate or {}).get("subjectAltName", ())
    return frozenset(name.strip() for kind, name in alternatives if kind in ("DNS", "URI", "IP Address"))
