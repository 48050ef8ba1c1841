"""``python -m trio_raft certificates``: the files that it creates, and what TLS makes of them."""

import json
import shutil
import ssl
import stat
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import trio_raft
from trio_raft.__main__ import main
from trio_raft._transport.credentials import load_credentials
from trio_raft._transport.identity import why_not_proven

pytest.importorskip("cryptography", reason="needs the extra tls: pip install --editable '.[test]'")

from trio_raft._cli.offline import certificates

Captured = pytest.CaptureFixture[str]

pytestmark = pytest.mark.usefixtures("shared_parser")


def create(directory: Path, *arguments: str, status: int = 0) -> None:
    assert main(["certificates", str(directory), *arguments]) == status


def contents(directory: Path) -> dict[str, bytes]:
    """The bytes of every file below the directory."""
    files = [path for path in sorted(directory.rglob("*")) if path.is_file()]
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in files}


def context(directory: Path, side: ssl.Purpose) -> ssl.SSLContext:
    """TLS with the files in this directory, as strict as OpenSSL can be."""
    made = ssl.create_default_context(side, cafile=directory / "authority.pem")
    made.load_cert_chain(directory / "certificate.pem", directory / "key.pem")
    made.check_hostname = False
    made.verify_mode = ssl.CERT_REQUIRED
    made.verify_flags |= ssl.VERIFY_X509_STRICT
    return made


def names_shown(server: Path, client: Path) -> list[frozenset[str]]:
    """The names that each side sees in the certificate of the other one, after a handshake."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        context(server, ssl.Purpose.CLIENT_AUTH).wrap_bio(to_server, to_client, server_side=True),
        context(client, ssl.Purpose.SERVER_AUTH).wrap_bio(to_client, to_server),
    ]
    shaken: set[ssl.SSLObject] = set()
    while len(shaken) < 2:
        for side in reversed(sides):
            try:
                side.do_handshake()
                shaken.add(side)
            except ssl.SSLWantReadError:
                pass
    return [trio_raft.certificate_names(side.getpeercert()) for side in sides]


def ids_proven(server: Path, client: Path) -> tuple[list[str], ...]:
    """As whom each side could pass with the other, which knows one member at a time, on the host ``localhost``."""
    ids = ("client", "n1", "n2", "n3", "db", "localhost", "127.0.0.1", "10.0.0.1")
    return tuple(
        [each for each in ids if not why_not_proven(names, each, {each: "localhost:7101"})]
        for names in names_shown(server, client)
    )


def test_members_prove_their_ids(tmp_path: Path) -> None:
    """Each member accepts the certificate of the other one, and that proves its id alone (A1)."""
    create(tmp_path / "tls", "n1=10.0.0.1", "n2=10.0.0.1:7102")
    assert ids_proven(tmp_path / "tls/n1", tmp_path / "tls/n2") == (["n2"], ["n1"])


def test_hosts_are_for_https_clients_and_outlast_a_renewal(tmp_path: Path) -> None:
    """A host that is another's id is left out, because earlier releases would take it for that."""
    tls, names = tmp_path / "tls", ["--name=bücher.test", "--name=[fd00::1]", "--name=n2", "--name=client"]
    create(tls, "n1=db", "n2=10.0.0.1", "client", *names)
    hosts = {"db", "xn--bcher-kva.test", "FD00:0:0:0:0:0:0:1", "localhost", "127.0.0.1", "0:0:0:0:0:0:0:1"}
    for _ in range(2):
        assert names_shown(tls / "n1", tls / "client") == [{"client"}, {"n1", "trio-raft://member/n1", *hosts}]
        assert ids_proven(tls / "n1", tls / "n2") == (["n2"], ["n1"])
        create(tls)
    create(tls, "--name=store.test", status=2)
    with pytest.raises(SystemExit, match="2"):
        create(tls, "n1=db", "--name=store.test:1")


def test_node_accepts_its_files(tmp_path: Path) -> None:
    """A node can use the files of its own directory, and not those of another member (A1)."""
    create(tmp_path / "tls", "n1=10.0.0.1", "n2=10.0.0.2")
    members = {"n1": "10.0.0.1:7101", "n2": "10.0.0.2:7101"}
    config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory="n1")
    load_credentials(config, trio_raft.TLS.from_directory(tmp_path / "tls/n1"))
    with pytest.raises(trio_raft.ConfigurationError, match="its certificate is that of n2, not of n1"):
        load_credentials(config, trio_raft.TLS.from_directory(tmp_path / "tls/n2"))


@pytest.mark.real_clock
@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs the command openssl")
def test_certificate_of_an_own_authority(tmp_path: Path) -> None:
    """The commands of docs/security.md create a certificate that a node can use."""
    page = (Path(__file__).parents[2] / "docs" / "security.md").read_text()
    commands = page.partition("**openssl**")[2].partition("**step-ca**")[0].partition("\n")[2]
    subprocess.run(["sh", "-ec", commands], cwd=tmp_path, check=True, capture_output=True)
    config = trio_raft.Config(node_id="n1", cluster_id="c", members={"n1": "10.0.0.1:7101"}, data_directory="n1")
    load_credentials(config, trio_raft.TLS.from_directory(tmp_path))


def test_only_the_owner_reads(tmp_path: Path) -> None:
    """All directories have the mode 0700, and all files 0600."""
    create(tmp_path / "tls", "n1=host")
    paths = [tmp_path / "tls", *(tmp_path / "tls").rglob("*")]
    modes = {path.relative_to(tmp_path).as_posix(): stat.S_IMODE(path.stat().st_mode) for path in paths}
    assert modes == {
        "tls": 0o700,
        "tls/.gitignore": 0o600,
        "tls/authority.key": 0o600,
        "tls/authority.pem": 0o600,
        "tls/n1": 0o700,
        "tls/n1/authority.pem": 0o600,
        "tls/n1/certificate.pem": 0o600,
        "tls/n1/key.pem": 0o600,
    }


def test_renewal_changes_one_file(tmp_path: Path) -> None:
    """A second call renews certificates and adds members; the authority and all keys stay."""
    create(tmp_path / "tls", "n1=host1", "n2=host2")
    before = contents(tmp_path / "tls")
    create(tmp_path / "tls", "n1=host1", "n3=host3", "--days", "30")
    after = contents(tmp_path / "tls")
    assert {name for name, data in before.items() if after[name] != data} == {"n1/certificate.pem"}
    assert {name.partition("/")[0] for name in after.keys() - before.keys()} == {"n3"}
    assert ids_proven(tmp_path / "tls/n2", tmp_path / "tls/n3") == (["n3"], ["n2"])


def test_renewal_without_the_key(tmp_path: Path) -> None:
    """A member's key may be only on its own machine: the renewed certificate belongs to it all the same."""
    create(tmp_path / "tls", "n1=host1", "n2=host2")
    key = (tmp_path / "tls/n1/key.pem").rename(tmp_path / "key.pem")
    create(tmp_path / "tls", "n1=host1")
    assert not (tmp_path / "tls/n1/key.pem").exists()
    key.rename(tmp_path / "tls/n1/key.pem")
    assert ids_proven(tmp_path / "tls/n1", tmp_path / "tls/n2") == (["n2"], ["n1"])


def test_renewal_of_all(tmp_path: Path, capsys: Captured) -> None:
    """Without members, all that have a certificate get a new one."""
    create(tmp_path / "tls", "n1=host1", "n2=host2")
    capsys.readouterr()
    create(tmp_path / "tls", "--json")
    created = json.loads(capsys.readouterr().out)["created"]
    assert [(each["member"], each["renewed"]) for each in created["members"]] == [("n1", True), ("n2", True)]


def test_renewal_of_a_directory_without_an_id(tmp_path: Path, capsys: Captured) -> None:
    """A directory with a certificate, whose name cannot be an id, is named before anything is renewed."""
    create(tmp_path / "tls", "n1=host")
    (tmp_path / "tls/n1").rename(tmp_path / "tls/é")
    create(tmp_path / "tls", status=2)
    assert "the id 'é' cannot be written into a certificate" in capsys.readouterr().err


def test_settings_are_shown(tmp_path: Path, capsys: Captured) -> None:
    """The text has the settings of the first member, in TOML and in Python; for a new server, those that it needs."""
    create(tmp_path / "tls", "n1=10.0.0.1", "n2=host:7000", "n3=::1")
    shown = capsys.readouterr().out
    assert '  members = { n1 = "10.0.0.1:7101", n2 = "host:7000", n3 = "[::1]:7101" }\n  [tls]\n' in shown
    assert f'  key = "{tmp_path}/tls/n1/key.pem"\n' in shown
    assert f"  tls=trio_raft.TLS.from_directory('{tmp_path}/tls/n1'),\n" in shown
    create(tmp_path / "tls", "n4=10.0.0.4")
    shown = capsys.readouterr().out
    assert f"  tls=trio_raft.TLS.from_directory('{tmp_path}/tls/n4'),\n" in shown
    assert "members" not in shown


def test_certificate_of_clients(tmp_path: Path, capsys: Captured) -> None:
    """The word client gives a certificate for programs outside the cluster, which no member can use (A1)."""
    create(tmp_path / "tls", "n1=10.0.0.1", "client")
    shown = capsys.readouterr().out
    assert f"  trio_raft.open_client(…, tls=trio_raft.TLS.from_directory('{tmp_path}/tls/client'))\n" in shown
    assert "  members={'n1': '10.0.0.1:7101'},\n" in shown
    assert ids_proven(tmp_path / "tls/n1", tmp_path / "tls/client") == (["client"], ["n1"])
    config = trio_raft.Config(node_id="n1", cluster_id="c", members={"n1": "10.0.0.1:7101"}, data_directory="n1")
    with pytest.raises(trio_raft.ConfigurationError, match="its certificate is that of a client, not of n1"):
        load_credentials(config, trio_raft.TLS.from_directory(tmp_path / "tls/client"))
    create(tmp_path / "tls", "client")
    shown = capsys.readouterr().out
    assert "Keep" not in shown
    assert "members=" not in shown


def test_limited_certificates_keep_their_rights(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    """The rights are the only name, also after a renewal of a renamed or damaged one (A7)."""
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "ignored")
    tls, longest = tmp_path / "tls", "x" * 63
    create(tls, "--namespace=shop", "--namespace=blog")
    assert f"  connect_store(…, tls='{tls}/client@shop')\n" in capsys.readouterr().out
    before = contents(tls)
    create(tls, "n1=db", "--name=store.test", f"--namespace={longest}", "--read-only")
    assert before.items() < contents(tls).items()
    (tls / "client@blog").rename(tls / "web")
    uris = {"client@shop": "shop?access=write", "web": "blog?access=write"}
    uris[f"reader@{longest}"] = f"{longest}?access=read"
    for _ in range(2):
        assert {path.name for path in tls.glob("*/")} == {"n1", *uris}
        for name, uri in uris.items():
            assert names_shown(tls / "n1", tls / name)[0] == {f"trio-raft://namespace/{uri}"}
        (tls / "client@shop/certificate.pem").write_text("damaged")
        create(tls)


def test_limited_certificate_keeps_its_lifetime(tmp_path: Path, capsys: Captured) -> None:
    def days_after(*arguments):
        create(tmp_path / "tls", *arguments, "--json")
        made = json.loads(capsys.readouterr().out)["created"]["members"]
        left = {each["member"]: datetime.fromisoformat(each["expires"]) - datetime.now(UTC) for each in made}
        return {member: round(each / timedelta(days=1)) for member, each in left.items()}

    assert days_after("n1=db", "--namespace=shop", "--days=7") == {"n1": 7, "client@shop": 7}
    assert days_after("--namespace=blog") == {"client@blog": 365}
    assert days_after() == {"n1": 365, "client@shop": 7, "client@blog": 365}
    assert days_after("--namespace=shop") == {"client@shop": 7}
    assert days_after("--namespace=shop", "--days=30") == {"client@shop": 30}


@pytest.mark.parametrize(
    ("made", "moved_to", "arguments", "problem"),
    [
        ("reader@shop", "client@shop", ["--namespace=shop"], "has a certificate with other rights"),
        ("reader@shop", "client@shop", [], "has a certificate with other rights"),
        ("n1", "client@shop", ["--namespace=shop"], "has a certificate with other rights"),
        ("reader@shop", "client", ["client"], "has a certificate with other rights"),
        ("reader@shop", "n2", ["n2=host2"], "has a certificate with other rights"),
        ("n1", "n1", ["--namespace=Shop", "--read-only"], "differs only in case from reader@shop"),
        ("n1", "n1", ["reader@shop=host2"], "the id 'reader@shop' cannot be written into a certificate"),
    ],
)
def test_key_gets_no_other_rights(made, moved_to, arguments, problem, tmp_path: Path, capsys: Captured) -> None:
    """Whoever has the key could use the new certificate, which is no secret."""
    create(tmp_path, "n1=host", "--namespace=shop", "--read-only")
    (tmp_path / made).rename(tmp_path / moved_to)
    before = contents(tmp_path)
    create(tmp_path, *arguments, status=2)
    assert problem in capsys.readouterr().err
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    "arguments",
    [
        *(f"--namespace={name}" for name in ("", "a/b", "..", "trio_raft", "x" * 64)),
        "--read-only",
        "client --namespace=shop --read-only",
    ],
)
def test_wrong_rights(arguments: str, tmp_path: Path) -> None:
    """They never mean all rights."""
    with pytest.raises(SystemExit, match="2"):
        create(tmp_path / "tls", *arguments.split())
    assert not (tmp_path / "tls").exists()


def test_authority_without_its_key(tmp_path: Path, capsys: Captured) -> None:
    """An authority whose key is elsewhere is never replaced."""
    create(tmp_path / "tls", "n1=host")
    (tmp_path / "tls/authority.key").unlink()
    before = contents(tmp_path / "tls")
    create(tmp_path / "tls", "n2=host2", status=2)
    assert "has a CA certificate, but not its signing key, authority.key" in capsys.readouterr().err
    assert contents(tmp_path / "tls") == before


def test_expired_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured) -> None:
    """An authority that has expired signs nothing more; no certificate was valid for longer than it."""
    monkeypatch.setattr(certificates, "AUTHORITY_DAYS", 0)
    create(tmp_path / "tls", "n1=host", "--json")
    [member] = json.loads(capsys.readouterr().out)["created"]["members"]
    create(tmp_path / "tls", "n1=host", status=2)
    assert f"{tmp_path}/tls/authority.pem expired at {member['expires']}" in capsys.readouterr().err


def test_key_of_another_authority(tmp_path: Path, capsys: Captured) -> None:
    """An authority's certificate and key must belong together."""
    create(tmp_path / "tls", "n1=host")
    create(tmp_path / "other", "n1=host")
    (tmp_path / "other/authority.key").replace(tmp_path / "tls/authority.key")
    create(tmp_path / "tls", "n1=host", status=2)
    assert "authority.pem does not belong to the key in authority.key" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["n1=host", "n2=host"], "two members have the same id or address"),
        (["n1=host1", "n1=host2"], "two members have the same id or address"),
        (["../n1=host"], "the id '../n1' cannot be written into a certificate"),
        (["authority.key=host"], "the id 'authority.key' cannot be written into a certificate"),
        ([], "has no certificates to renew; name the members"),
        (["data=host"], "contains files that are not certificates"),
    ],
)
def test_refusals(arguments: list[str], problem: str, tmp_path: Path, capsys: Captured) -> None:
    """What would give wrong settings or touch other files is refused, and nothing is changed."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data/lock").touch()
    create(tmp_path, *arguments, status=2)
    assert problem in capsys.readouterr().err
    assert [path.name for path in tmp_path.rglob("*")] == ["data", "lock"]


@pytest.mark.parametrize(
    "argument", ["n1", "n1=", "=host", "n1=a b", "n1=host:port", "client=h", "--days=0", "--days=x"]
)
def test_wrong_arguments(argument: str, tmp_path: Path, capsys: Captured) -> None:
    """An argument that cannot be read ends the command with status 2, and the error shows it."""
    with pytest.raises(SystemExit) as ended:
        create(tmp_path / "tls", argument)
    assert ended.value.code == 2
    assert repr(argument.removeprefix("--days=")) in capsys.readouterr().err


def test_missing_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured) -> None:
    """Without cryptography, the error says what to install."""
    monkeypatch.setitem(sys.modules, "cryptography", None)
    monkeypatch.delitem(sys.modules, "trio_raft._cli.offline.certificates")
    create(tmp_path / "tls", "n1=host", status=2)
    assert "needs the extra 'tls', or just: pip install cryptography" in capsys.readouterr().err


@pytest.mark.parametrize("words", [["n1 = h:1"], ["n1", "=", "h:1"], ["n1=", "h:1"], ["n1", "=h:1"]])
def test_a_member_may_have_blanks_around_the_equals_sign(tmp_path, words):
    for name, member in (("plain", ["n1=h:1"]), ("blanks", words)):
        assert main(["certificates", str(tmp_path / name), *member, "n2=h:2", "client"]) == 0
    plain, blanks = ({path.name for path in (tmp_path / name).rglob("*")} for name in ("plain", "blanks"))
    assert plain == blanks


@pytest.mark.parametrize("words", [["n1=", "client"], ["n1=", "n2=h"], ["n1", "="], ["=", "h"], ["n1", "h"], [""]])
def test_a_member_without_its_id_or_host_is_refused(tmp_path, capsys, words):
    with pytest.raises(SystemExit):
        main(["certificates", str(tmp_path / "tls"), *words])
    assert "a member is ID=HOST" in capsys.readouterr().err
