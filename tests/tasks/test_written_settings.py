"""Settings and certificates as people write, save and paste them."""

import base64
import re
import textwrap
from pathlib import Path

import attrs
import pytest
import trio

from tests.support.tls import Authority
from trio_raft import TLS, Config, ConfigurationError, Limits, Snapshots, Timeouts
from trio_raft._runtime.event_hub import EventHub
from trio_raft._server.listening import is_loopback
from trio_raft._transport.credentials import CurrentCredentials, load_credentials
from trio_raft.testing._world.environment import test_environment

BASE = {"node_id": "n1", "cluster_id": "c", "members": {"n1": "localhost:1"}, "data_directory": "d"}
ENCODINGS = ["utf-8", "utf-8-sig"]


def config(**changes):
    return Config.from_mapping(BASE | changes)


def test_units():
    """Every duration and every size may be a text with a unit."""
    for kind in (Timeouts, Limits, Snapshots):
        for name, value in attrs.asdict(kind()).items():
            if isinstance(value, float):
                assert kind(**{name: f"{value * 1000}ms"}) == kind()
            elif "bytes" in name or "body" in name:
                assert kind(**{name: f"{value >> 20}MiB"}) == kind()
    written = {"interval": "1h 30m", "chunk_bytes": "1.5 kB", "bytes_per_second": "2Ki/s"}
    assert config(snapshots=written).snapshots == Snapshots(interval=5400, chunk_bytes=1500, bytes_per_second=2048)


@pytest.mark.parametrize("text", ["64M", "1,5MiB", "-1MiB", "5s", "0.1B", "1MiB 2KiB", ""])
def test_unclear_size(text):
    """A size that could be misread is refused with an example."""
    with pytest.raises(ConfigurationError, match='such as "64MiB"'):
        Snapshots(threshold_bytes=text)


@pytest.mark.parametrize(
    ("address", "cause"),
    [
        *((each, "wildcard") for each in ("*:1", "0.0.0.0:1", "[::]:1", "0:1", "[::ffff:0.0.0.0]:1")),
        *((f"{host}:1", "wildcard") for host in ("0x0", "0X00.0.000", "00.0", "0\ufe0f")),
        *((f"{host}:1", "wildcard") for host in ("\uff10\u3002\u2070\uff0e\u24ea\uff610", "\uff10\uff580")),
        *((f"[{host}]:1", "wildcard") for host in ("::%1", "0::0%eth0", "::FFFF:0:0%1", "::0.0.0.0", "0x0")),
        *((each, "brackets") for each in ("::1", "::1:7000", "[::1:7000", "a:1:2")),
        *((each, "of its own") for each in ("a:1,b:2", "a:1 b:2", "[::1]:1;[::1]:2")),
        *((each, "host:port") for each in ("*.a:1", "n2=a:1", "a\n:1", "[]:1", "10.0.0.256:1")),
        *((f"{host}:1", "host:port") for host in ("${HOST}", "%HOST%", "<host>", "me@a", "a..b", ".a", "a" * 64)),
        ("a:0", "from 1 to 65535"),
    ],
)
def test_address_that_cannot_work(address, cause):
    """Each setting refuses it with the same cause."""
    for change in ({"members": {"n1": "a:9", "n2": address}}, {"join": [address]}, {"address": address}):
        with pytest.raises(ConfigurationError, match=cause):
            config(**change)


@pytest.mark.parametrize("host", ["*", "db_1", "a-b.example.", "bücher.example", "127.1", "[fe80::1%eth0]"])
def test_unusual_host(host):
    """What a resolver can know stays valid."""
    assert config(listen=f"{host}:7000").listen_address == f"{host}:7000"


def test_settings_of_earlier_releases():
    """A long cluster id stays valid, and so does a wildcard on which a founder listens."""
    assert config(cluster_id="c" * 300, members={"n1": "0.0.0.0:1"}).listen_address == "0.0.0.0:1"


def test_spellings_of_a_host():
    """Hosts are compared without regard to their spelling."""
    assert is_loopback(config(address="LOCALHOST:1").own_address)
    with pytest.raises(ConfigurationError, match="which n1 has"):
        config(members={"n1": "[FD00::1]:1", "n2": "[fd00:0::1]:1"})


@pytest.mark.parametrize("ending", [" ", "\t", "\r", "/ ", " # see /etc/app", "\t#the volume ", " #20 GB", " #"])
def test_a_stray_ending_of_the_data_directory(tmp_path, ending):
    """It is refused only while that directory is missing, and the trimmed one exists."""
    path = Path(f"{tmp_path}/data{ending}")
    assert config(data_directory=str(path)).data_directory == path
    (tmp_path / "data").mkdir()
    with pytest.raises(ConfigurationError, match=r"data_directory: .* does not exist, but .* does"):
        config(data_directory=str(path))
    path.mkdir(parents=True)
    assert config(data_directory=str(path)).data_directory == path


@pytest.mark.parametrize("name", ["data #2", "data#new", "data new"])
def test_a_data_directory_may_begin_like_another(tmp_path, name):
    (tmp_path / "data").mkdir()
    assert config(data_directory=str(tmp_path / name)).data_directory.name == name


def test_the_name_of_an_existing_parent_has_no_comment(tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app #old").mkdir()
    assert config(data_directory=f"{tmp_path}/app #old/n1").data_directory.name == "n1"


def test_home_directory(tmp_path, monkeypatch):
    """A tilde is the home directory, unless data was stored under that very name."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert TLS.from_directory("~/n1").key == tmp_path / "n1/key.pem"
    assert config(data_directory="~/d").data_directory == tmp_path / "d"
    (tmp_path / "~/d").mkdir(parents=True)
    assert config(data_directory="~/d").data_directory == Path("~/d")


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_toml_from_windows(tmp_path, encoding):
    """A byte order mark and CRLF change nothing."""
    text = 'node_id = "n1"\ncluster_id = "é"\ndata_directory = "d"\nmembers.n1 = "localhost:1"\n'
    (tmp_path / "file").write_text(text, encoding, newline="\r\n")
    assert Config.from_toml(tmp_path / "file") == config(cluster_id="é")


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_pem_from_windows(tmp_path, encoding):
    """Certificates load in each encoding, also from two files that were joined."""
    tls, other = Authority(tmp_path).issue("n1"), Authority(tmp_path, "other")
    expected = load_credentials(config(), tls).chain
    for path in (tls.certificate, tls.key, tls.authority, other.file):
        path.write_text(path.read_text(), encoding, newline="\r\n")
    tls.authority.write_bytes(other.file.read_bytes() + tls.authority.read_bytes())
    assert load_credentials(config(), tls).chain == expected


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-32"])
def test_toml_in_another_encoding(tmp_path, encoding):
    (tmp_path / "file").write_text('node_id = "n1"\n', encoding)
    with pytest.raises(ConfigurationError, match="Save it as UTF-8"):
        Config.from_toml(tmp_path / "file")


def test_toml_with_a_no_break_space(tmp_path):
    (tmp_path / "file").write_text('# a\xa0comment\nnode_id\xa0= "n1"\n', "utf-8")
    with pytest.raises(ConfigurationError, match=r"Line 2 has U\+00A0 \(no-break space\)"):
        Config.from_toml(tmp_path / "file")


@pytest.mark.parametrize("name", ["certificate", "key", "authority"])
@pytest.mark.parametrize(("encoding", "indent"), [("utf-16", ""), ("ascii", "  ")])
def test_pem_that_openssl_cannot_read(tmp_path, name, encoding, indent):
    tls = Authority(tmp_path).issue("n1")
    path = getattr(tls, name)
    path.write_text(textwrap.indent(path.read_text(), indent), encoding)
    with pytest.raises(ConfigurationError, match=rf"{path.name}.*plain ASCII, without indentation"):
        load_credentials(config(), tls)


def test_pasted_key(tmp_path):
    """No error shows a private key, in whichever setting and form it arrives."""
    tls = Authority(tmp_path).issue("n1")
    pem = tls.key.read_text()
    body = "".join(pem.splitlines()[1:-1])
    der = base64.b64decode(body)
    uses = [
        *(lambda key, name=name: config(**{name: key}) for name in attrs.fields_dict(Config)),
        *(lambda key, name=name: attrs.evolve(tls, **{name: key}) for name in attrs.fields_dict(TLS)),
        lambda key: config(members={key: "a:1"}),
        lambda key: config(timeouts={key: 1}),
        lambda key: Timeouts(dial_timeout=key),
        TLS.from_directory,
        Config.from_toml,
    ]
    for key in (pem, pem.encode(), Path(pem), body, der, der.hex(), base64.b64encode(pem.encode()).decode()):
        for use in uses:
            with pytest.raises(ConfigurationError) as caught:
                use(key)
            text = repr([caught.value, caught.value.__context__])
            assert not any(str(key)[at : at + 16] in text for at in range(len(str(key)) - 16))


def test_key_without_a_format(tmp_path):
    """Bare bytes in hex could be a file's name, so they are tried, but not shown."""
    tls = attrs.evolve(Authority(tmp_path).issue("n1"), key="5e" * 32)
    with pytest.raises(ConfigurationError, match="cannot read") as caught:
        load_credentials(config(), tls)
    assert "5e5e" not in repr([tls, caught.value, caught.value.__context__])


@pytest.mark.parametrize("ending", ["root", "signing"])
async def test_chain_expires(autojump_clock, tmp_path, ending):
    """The warning names the CA that ends.  A successor of the same name, which has not signed, does not silence it."""
    root = Authority(tmp_path, "root", days=1 if ending == "root" else 999)
    signing = Authority(tmp_path, "signing", signed_by=root, days=1 if ending == "signing" else 999)
    others = Authority(tmp_path / "next", "root"), Authority(tmp_path, "unrelated", days=1)
    root.file.write_bytes(b"".join(each.file.read_bytes() for each in (root, *others)))
    tls = attrs.evolve(signing.issue("n1"), authority=root.file)
    current = CurrentCredentials(config(), tls, load_credentials(config(), tls))
    hub = EventHub("n1", stopwatch=trio.current_time, blocked_threshold=1)
    with hub.subscribe(10) as events:
        with trio.move_on_after(12):
            await current.keep_current(test_environment(1), hub)
        assert f"CA '{ending}' in {tmp_path}" in str(events.receive_nowait())
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()


@pytest.mark.parametrize(
    ("written", "advice"),
    [
        ({"timeouts": {"heartbeat_timeout": "2s"}}, "Raise timeouts.election_timeout too"),
        ({"heartbeat_timeout": "2s"}, "put it into the table [timeouts]"),
        ({"max_command_bytes": 1}, "put it into the table [limits]"),
    ],
)
def test_error_names_the_next_step(written, advice):
    """An error says what to change."""
    with pytest.raises(ConfigurationError, match=re.escape(advice)):
        config(**written)


def test_one_error_names_every_limit_to_raise():
    """The values that the error asks for are accepted together."""
    with pytest.raises(ConfigurationError) as caught:
        Limits(max_command_bytes="32MiB")
    asked = re.findall(r"limits\.(\w+): must be at least (\d+)", str(caught.value))
    assert [name for name, _ in asked] == ["max_frame_body", "segment_bytes"]
    Limits(max_command_bytes="32MiB", **{name: int(size) for name, size in asked})
