"""The settings of ``serve``, and values as text, without a server."""

import io
import json
import subprocess
import sys

import attrs
import pytest

from trio_raft import TLS, Config, ConfigurationError, Snapshots
from trio_raft._cli.serve.settings import KINDS, read_settings, variable_of
from trio_raft._cli.store.values import as_line, read_value, to_json
from trio_raft.store import InvalidArgument


def config_of(file=None, flags=None, **variables):
    environment = {f"TRIO_RAFT_{name}": text for name, text in variables.items()}
    return read_settings(file, environment, flags or {}, snapshots=Snapshots(threshold_entries=7)).config


def test_defaults_are_those_of_connect_store():
    config = config_of()
    assert (config.node_id, config.cluster_id, config.members) == ("n1", "store", {"n1": "127.0.0.1:7101"})
    assert config.max_clients > 0
    assert config_of(LISTEN="0.0.0.0:9").members == {"n1": "127.0.0.1:9"}


def test_later_sources_win(tmp_path):
    file = tmp_path / "n.toml"
    file.write_text('tls = "a"\nmax_clients = 1\n[members]\nold = "h:1"\n[snapshots]\nkeep = 3\ninterval = 1\n')
    flags = {"max_clients": "3", "tls.required": "false"}
    config = config_of(str(file), flags, MAX_CLIENTS="2", SNAPSHOTS_INTERVAL="2s", MEMBERS="a=h:2, b=h:3", NODE_ID="b")
    assert (config.max_clients, config.members) == (3, {"a": "h:2", "b": "h:3"})
    assert config.tls == TLS.from_directory("a", required=False)
    assert config.snapshots == Snapshots(threshold_entries=7, keep=3, interval=2)


@pytest.mark.parametrize("text", ["a = h:2, b = h:3", " a =h:2 b= h:3 ", "a\t=\th:2\nb=h:3", "a=h:2 b=h:3"])
def test_members_may_have_blanks_around_the_equals_sign(text):
    members = {"a": "h:2", "b": "h:3"}
    assert config_of(MEMBERS=text, NODE_ID="a", INSECURE="true").members == members
    assert config_of(None, {"members": text}, NODE_ID="a", INSECURE="true").members == members


def test_empty_file_is_refused(tmp_path):
    (tmp_path / "n.toml").touch()
    with pytest.raises(ConfigurationError, match="has no settings"):
        config_of(str(tmp_path / "n.toml"))


def test_every_setting_can_be_a_variable():
    config = Config(node_id="7", cluster_id="1", join=["h:1"], address="h:2", data_directory="d")
    config = attrs.evolve(config, tls=TLS.from_directory("t"))
    texts = {}
    for name, value in attrs.asdict(config).items():
        inner = value if isinstance(value, dict) else {"": "h:1" if name == "join" else value}
        texts |= {f"{name}.{key}".strip("."): str(each) for key, each in inner.items()}
    environment = {variable_of(path): text for path, text in texts.items()}
    assert read_settings(None, environment, {}, snapshots=Snapshots(keep=9)).config == config
    assert len({variable_of(path) for path in KINDS}) == len(KINDS)


def test_variables_of_kubernetes_services_are_no_settings():
    assert config_of(PORT="tcp://x", PORT_7101_TCP_ADDR="x", PEERS_SERVICE_HOST="x", TOKEN="x") == config_of()


def test_the_variable_that_traces_commands_is_no_unknown_setting():
    assert config_of(TRACE_COMMANDS="1") == config_of()


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"NODEID": "a"}, "did you mean TRIO_RAFT_NODE_ID"),
        ({"MEMBERS": "h:1"}, "ID=HOST:PORT"),
        ({"MEMBERS": "a=h:1,a=h:2"}, "twice"),
        ({"MEMBERS": "a h:1"}, "ID=HOST:PORT"),
        ({"MEMBERS": "a= b=h:2", "NODE_ID": "a"}, "members"),
        ({"MEMBERS": "a = , b = h:2", "NODE_ID": "b"}, "members"),
        ({"MEMBERS": "n1=h:1,n2=h:2"}, "node_id: missing"),
        ({"INSECURE": "maybe"}, "true or false.*TRIO_RAFT_INSECURE"),
        ({"TIMEOUTS_DIAL_TIMEOUT": "nan"}, "timeouts.dial_timeout"),
        ({"LOG_LEVEL": "loud"}, "log_level"),
    ],
)
def test_mistakes_are_named(variables, words):
    with pytest.raises(ConfigurationError, match=words):
        config_of(**variables)


@pytest.mark.parametrize("value", [b"\0\xff", {"$base64": "AA=="}, [{"$$base64": b""}, None, 1.5], {"a": "\x9b\x7f"}])
def test_json_form_comes_back(value):
    assert read_value(json.dumps(to_json(value)), "json") == value
    assert read_value(as_line(value), "json") == value
    assert as_line(value).isprintable()


def test_text_cannot_control_a_terminal():
    assert as_line("é\x1b[2J\n\\n\u202e") == r"é\u001b[2J\n\\n\u202e"


@pytest.mark.parametrize(
    ("data", "kind"),
    [(b"\xff", "text"), (b"[" * 100_000, "json"), (b'{"$base64": 1}', "json"), (bytes(9 << 20), "bytes")],
    ids=range(4),
)
def test_bad_input_is_refused(monkeypatch, data, kind):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    with pytest.raises(InvalidArgument):
        read_value(None, kind)


@pytest.mark.real_clock
def test_help_does_not_load_the_store():
    command = [sys.executable, "-X", "importtime", "-m", "trio_raft", "--help"]
    imports = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr
    assert "trio_raft._cli" in imports
    assert "trio_raft.store" not in imports
