"""Which member a certificate proves: the rule itself, as a table."""

import pytest

from trio_raft import TLS, Config
from trio_raft._client.members import handshake_of
from trio_raft._transport.identity import certificate_names, rights_in, why_not_proven
from trio_raft._types.messages import CLIENT, ServerId
from trio_raft._types.rights import Rights

ADDRESSES = {
    ServerId("n1"): "raft1.example.org:7000",
    ServerId("n2"): "10.0.0.2:7000",
    ServerId("n3"): "[fd00::3]:7000",
    ServerId("n4"): "shared.example.org:7001",
    ServerId("n5"): "shared.example.org:7002",
    ServerId("n6"): "[fe80::6%eth0]:7000",
}


@pytest.mark.parametrize(
    ("names", "proves"),
    [
        (["n1"], "n1"),
        (["spiffe://example.org/shop/n1"], "n1"),
        (["spiffe://cluster.local/ns/shop/pod/n2"], "n2"),
        (["raft1.example.org"], "n1"),
        (["RAFT1.example.org."], "n1"),
        (["10.0.0.2"], "n2"),
        (["FD00:0:0:0:0:0:0:3"], "n3"),
        (["FE80:0:0:0:0:0:0:6"], "n6"),
        (["n4", "shared.example.org"], "n4"),
        (["n9"], "n9"),
        # A machine that has the old host of n1, and says so.
        (["n2", "raft1.example.org"], "n2"),
        (["shared.example.org"], ""),
        (["*.example.org", "*"], ""),
        (["raft1.example.org.evil.example"], ""),
        (["spiffe://n1", "spiffe://example.org/n1/other", "https://example.org/?/n1", "https://example.org/#/n1"], ""),
        # A client has no other name.
        (["client", "n2", "raft1.example.org"], ""),
        (["spiffe://example.org/shop/client", "n9"], ""),
        (["N1", "10.0.0.22", "example.org"], ""),
        ([], ""),
    ],
    ids=str,
)
def test_a_certificate_proves_one_member(names: list[str], proves: str) -> None:
    """A certificate proves the member whose id or host it names, and nobody else (A1)."""
    proven = [each for each in [*ADDRESSES, ServerId("n9")] if not why_not_proven(names, each, ADDRESSES)]
    assert proven == ([proves] if proves else [])


@pytest.mark.parametrize(
    ("names", "member", "reason"),
    [
        (["n2"], "n1", "its certificate is that of n2, not of n1"),
        (["shared.example.org"], "n4", "names only the host, which n4 shares with n5. Add the id to it"),
        (["printer\n" + 100 * "x"], "n1", r"not that of n1, but names 'printer\nxxx"),
        ([], "n1", "not that of n1, but names nobody"),
        (["client", "n1"], "n1", "its certificate is that of a client, not of n1"),
    ],
)
def test_reason(names: list[str], member: str, reason: str) -> None:
    """The reason says whom the certificate names, quoted and cut."""
    problem = why_not_proven(names, ServerId(member), ADDRESSES)
    assert reason in problem
    assert len(problem) < 160


def test_certificate_of_nobody() -> None:
    """A URI that ends with a slash names no server, also not one with an empty id (A1)."""
    assert why_not_proven(["https://printer.example.org/"], ServerId(""), ADDRESSES)


def test_names_in_a_certificate() -> None:
    """Only DNS names, URIs and IP addresses count, and not the common name."""
    alternatives = (("DNS", "n1"), ("URI", "spiffe://a/n1"), ("IP Address", "10.0.0.1"), ("email", "n2"))
    subject = ((("commonName", "n3"),),)
    assert certificate_names({"subject": subject, "subjectAltName": alternatives}) == {
        "n1",
        "spiffe://a/n1",
        "10.0.0.1",
    }
    assert certificate_names(None) == frozenset()


SHOP = "trio-raft://namespace/shop?access=write"
SCHEMES = ["trio_raft", "trioraft", "trio.raft", "Trio-Raft", "trio-rafts", "tiro-raft", "raft", "https", "spiffe"]
MISSPELT = [
    *(SHOP.replace("trio-raft", scheme) for scheme in SCHEMES),
    *(f"{scheme}://namespace/shop" for scheme in SCHEMES),
    *(SHOP.replace("://", separator) for separator in (":/", "//", "/", ":", "%3A%2F%2F", ":\\\\")),
    *(SHOP.replace("?", separator) for separator in ("/", "#", ";", "&", "%3F")),
    *(start + SHOP for start in ("URI:", '"', " ")),
    "urn:trio-raft:namespace:shop",
    "trio_raft://Namespaces/shop/read",
    "trioraft://ns/shop?acess=read",
    "trio-raft://shop",
    "trio-raft://tenant/shop",
    "spiffe://example.org/shop?access=read",
]


def accepted_as(names: list[str], *, required: bool) -> list[str]:
    tls = TLS(certificate="unused", key="unused", authority="unused", required=required)
    members = {each: address for each, address in ADDRESSES.items() if each != "n6"}
    config = Config(node_id="n1", cluster_id="demo", members=members, data_directory="unused", tls=tls)
    handshake = handshake_of(config, boot_id="")
    return [each for each in [*members, CLIENT, "shop", ""] if not handshake.certificate_objection(each, names)]


@pytest.mark.parametrize("required", [True, False])
@pytest.mark.parametrize("may_write", [True, False])
@pytest.mark.parametrize("namespace", ["shop", "Shop", "n2", "client", "raft1.example.org", "a-b_c", "x" * 63])
def test_limited_certificate_proves_only_a_client(namespace: str, may_write: bool, required: bool) -> None:
    rights = Rights(namespace, may_write)
    assert (rights_in([rights.uri]), accepted_as([rights.uri], required=required)) == (rights, [CLIENT])


@pytest.mark.parametrize(
    "names",
    [
        *([SHOP, other] for other in ("client", "n2", "10.0.0.2", "trio-raft://member/n2", "example.org")),
        [SHOP, SHOP.replace("write", "read")],
        [SHOP, SHOP.replace("shop", "vault")],
        *([SHOP.replace("shop", name)] for name in ("", "shop/", "/shop", "a/b", "a%2Fb", "%73hop", "..", "*", "a b")),
        *([SHOP.replace("shop", name)] for name in ("shop\n", "shop\0", "sh\u00f6p", "x" * 64, "trio_raft")),
        *([SHOP.replace("write", access)] for access in ("", "all", "WRITE", "read,write", "read&access=write")),
        *([SHOP + end] for end in ("/", "\n", "#", "&", "/client", "?access=write")),
        *([SHOP.replace(part, part.upper())] for part in ("trio-raft", "namespace", "access")),
        *([SHOP.replace("://namespace", part)] for part in (":namespace", ":///namespace", "://namespaces", "://ns")),
        # An issuer has dropped the query.
        *([f"trio-raft://namespace/{name}"] for name in ("shop", "client", "n2")),
        ["trio-raft://namespace/shop", "client"],
        ["trio-raft://ns/shop?access=read", "client"],
        *([name, "client"] for name in (*MISSPELT, "namespace://shop", "namespace/shop")),
        *([name.replace("shop", "client")] for name in MISSPELT if "namespace" in name.lower()),
        *([f"trio-raft://{word}/client"] for word in ("ns", "namspace", "name-space", "namepsace")),
    ],
    ids=ascii,
)
def test_unreadable_rights_prove_nothing(names: list[str]) -> None:
    """Not even where any other certificate would do (A7)."""
    with pytest.raises(ValueError, match="a limited one has a single name"):
        rights_in(names)
    assert accepted_as(names, required=True) == accepted_as(names, required=False) == []


@pytest.mark.parametrize("name", ["trio-raft://production/n2", "spiffe://trio-raft/ns/shop/sa/n2"])
def test_uri_that_names_a_member_is_no_limit(name: str) -> None:
    assert accepted_as([name], required=True) == ["n2"]


@pytest.mark.parametrize("name", ["urn:k8s:namespace:production", "kubernetes://namespaces/production"])
def test_member_may_name_a_namespace_of_another_system(name: str) -> None:
    assert accepted_as(["n2", name], required=True) == ["n2"]


@pytest.mark.parametrize(
    "names",
    [
        ["client"],
        *(["client", name] for name in ("example.org", "trio-raft.namespace.svc", "namespace", "fe80::1")),
        *(["client", name] for name in ("spiffe://cluster.local/ns/shop/sa/web", "https://example.org/?team=shop")),
        ["client", "urn:uuid:f81d4fae-7dec-11d0-a765-00a0c91e6bf6"],
        ["spiffe://example.org/namespace/client"],
        ["spiffe://trio-raft/ns/shop/sa/client"],
        ["trio-raft://member/client"],
        ["trio-raft://production/client"],
    ],
)
def test_other_clients_keep_all_rights(names: list[str]) -> None:
    assert (rights_in(names), accepted_as(names, required=True)) == (None, [CLIENT])
