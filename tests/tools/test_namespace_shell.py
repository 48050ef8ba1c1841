"""The store's commands in a namespace: by flag, by variable and by certificate."""

import sys

import pytest

from tests.processes.terminals import open_terminals, until
from tests.tools.test_store_shell import is_text, store, tool  # noqa: F401
from trio_raft._cli.serve.run import SNAPSHOTS
from trio_raft._cli.serve.settings import read_settings

pytest.importorskip("cryptography", reason="needs the extra tls: pip install --editable '.[test]'")

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.real_clock]

# ruff: noqa: F811


@pytest.fixture(scope="module")
def terminals(tmp_path_factory, warm_module):
    with open_terminals(tmp_path_factory.mktemp("shell"), tls=True) as terminals:
        terminals.store.put("secret", "of the operator")
        terminals.store.put("shop2/secret", "of a neighbour")
        yield terminals


@pytest.fixture(autouse=True)
def certificates(terminals, tool, monkeypatch):
    monkeypatch.chdir(terminals.directory)
    monkeypatch.setenv("TRIO_RAFT_TLS", "tls/client")
    for access in ([], ["--read-only"]):
        assert tool("certificates", "tls", "--namespace=shop", *access).status == 0


@pytest.mark.soak
@pytest.mark.parametrize("way", ["flag", "variable", "certificate"])
def test_commands_stay_inside(way, tool, store, monkeypatch):
    flags = {"flag": ["--namespace=shop", "-d", "n1"], "variable": [], "certificate": ["--tls=tls/client@shop"]}[way]
    if way != "certificate":
        monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "shop" if way == "variable" else "overridden")

    def inside(command, status=0):
        result = tool(*command.split(), *flags)
        assert result.status == status, result.err
        assert "shop/" not in result.out + result.err
        return result

    inside("put cart/1 full")
    assert store.get("shop/cart/1").value == "full"
    assert inside("list").out == "cart/1\tfull\n"
    assert "the key 'cart/1' in the namespace shop exists" in inside("put cart/1 empty --absent", 4).err
    assert "does not exist in the namespace shop" in inside("get secret", 3).err

    job, foreign = inside("queue push mail ann").out.strip(), store.push("mail", "bob")
    assert inside("queue list --json").json["items"] == [{"name": "mail", "waiting": 1, "taken": 0}]
    assert inside(f"queue show {job} --json").json["queue"] == "mail"
    inside(f"queue requeue {job}")
    inside(f"queue delete {foreign}", 3)

    usage = inside("usage --json").json
    assert {(each["kind"], each["name"]) for each in usage["shares"]} == {("prefix", "cart/"), ("queue", "mail")}
    assert (usage["namespace"], "quota" in usage) == ("shop", way != "certificate")
    assert f"{sum(each['size'] for each in usage['shares'])} bytes in the namespace shop\n" in inside("usage").out

    child = f"import os; exit(os.environ.get('TRIO_RAFT_NAMESPACE') != {None if way == 'certificate' else 'shop'!r})"
    assert tool("lock", "report", "--every=1h", *flags, "--", sys.executable, "-c", child).status == 0
    [schedule] = inside("schedule list --json").json["items"]
    assert (schedule["name"], schedule["outcome"]) == ("report", "done")
    assert "trio-raft lock --every --namespace shop" in inside("schedule start report").out
    assert "trio-raft locks --namespace shop" in inside("unlock report", 3).err

    with store.lock("shop/backup"):
        assert [each["name"] for each in inside("locks --json").json["items"]] == ["backup"]
        assert "the lock backup in the namespace shop" in inside("unlock backup", 2).err
        held = tool("lock", "backup", "--no-wait", *flags, "--", "true")
        assert (held.status, "the lock 'backup' in the namespace shop is held" in held.err) == (124, True)
    for command in ("delete --prefix cart/", "queue delete --all mail", "schedule remove report"):
        assert " in the namespace shop" in inside(command, 2).err
        inside(f"{command} --yes")
    assert inside("usage --json").json["shares"] == []
    assert store.get_job(foreign) is not None


def test_reader(tool, store, terminals):
    reader = "--tls=tls/reader@shop"
    store.put("shop/mode", "fast")
    job = store.push("shop/later", "ann", delay="1h")
    reading = "get mode", "list", "list --sizes", "usage", "locks", "queue list", "queue jobs later", "schedule list"
    for command in (*reading, f"queue show {job}"):
        result = tool(*command.split(), reader)
        assert (result.status, "error:" in result.err) == (0, False), command
    watch = terminals.start(f"trio-raft watch {reader}")
    watch.wait_for("\tput\tmode\tfast\n")

    writing = "put mode slow", "delete --prefix m --yes", "queue push later bob", f"queue delete {job}", "quota"
    refused = [(1, tool(*command.split(), reader)) for command in writing]
    refused += [(125, tool("lock", "report", *every, reader, "--", "true")) for every in ([], ["--every=1h"])]
    for status, result in refused:
        assert (result.status, result.out, is_text(result.err, lines=1)) == (status, "", True), result.err
        assert "limited to reading in the namespace 'shop'" in result.err
    store.delete("shop/mode")
    store.delete_job(job)


def test_wrong_namespaces(tool, monkeypatch):
    other = tool("list", "--tls=tls/client@shop", "--namespace=blog")
    assert (other.status, "the certificate is limited to 'shop'" in other.err) == (2, True)
    with pytest.raises(SystemExit, match="2"):
        tool("list", "--namespace=")
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "")
    empty = tool("list")
    assert (empty.status, empty.out, "TRIO_RAFT_NAMESPACE" in empty.err) == (2, "", True)


def test_worker(store, terminals):
    """The module's own connection is in the namespace, too."""
    (terminals.directory / "tasks.py").write_text(
        "from trio_raft.sync import connect_store\n"
        "def note(job):\n"
        "    with connect_store() as store:\n"
        "        store.put('noted', job.value)\n"
    )
    command = "trio-raft worker tasks:note --queue notes"
    worker, reader = (terminals.start(f"{command} {flag}") for flag in ("--namespace=blog", "--tls=tls/reader@shop"))
    store.push("notes", "outside")
    store.push("blog/notes", "inside")
    assert until(lambda: store.get("blog/noted")).value == "inside"
    assert "on the queue 'notes' in the namespace blog at" in worker.output
    assert (reader.end(), is_text(reader.output, lines=1)) == (2, True)
    assert "limited to reading in the namespace 'shop'" in reader.output


@pytest.mark.soak
def test_serve_ignores_the_variable():
    with_it, without = (
        read_settings(None, each, {}, snapshots=SNAPSHOTS) for each in ({"TRIO_RAFT_NAMESPACE": "/"}, {})
    )
    assert with_it == without
