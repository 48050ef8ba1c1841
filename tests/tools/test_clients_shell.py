"""An operator finds and stops the namespace that uses up a limit: three members with TLS."""

import os
import re
import shlex
import signal
from contextlib import ExitStack, suppress

import pytest

from tests.processes.programs import STEADY_FLAGS
from tests.processes.terminals import open_terminals, until
from tests.support.manual import subsection
from tests.tools.test_store_shell import HOSTILE, is_text, store, tool  # noqa: F401
from trio_raft._cli.store import clients
from trio_raft._cli.store.namespace_usage import Row, largest_first
from trio_raft._runtime import forks
from trio_raft.store import LeaseLost, Put
from trio_raft.sync import connect_store

pytest.importorskip("cryptography", reason="needs the extra tls: pip install --editable '.[test]'")

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.real_clock]

# ruff: noqa: F811

MAX_CLIENTS = 8


@pytest.fixture(scope="module")
def terminals(tmp_path_factory, warm_module):
    flags = shlex.join([f"--max-clients={MAX_CLIENTS}", *STEADY_FLAGS])
    with open_terminals(tmp_path_factory.mktemp("shell"), members=3, tls=True, flags=flags) as terminals:
        yield terminals


@pytest.fixture(autouse=True)
def certificates(terminals, tool, monkeypatch):
    monkeypatch.chdir(terminals.directory)
    monkeypatch.setenv("TRIO_RAFT_TLS", "tls/client")
    for namespace in "web", "shop":
        assert tool("certificates", "tls", f"--namespace={namespace}").status == 0
    until(lambda: tool("status", "-d", "n1").status == 0)


def connect(terminals, namespace):
    return connect_store(terminals._addresses, tls=f"tls/client@{namespace}")


def row_of(tool, namespace):
    return next(each for each in tool("namespace", "list", "--json").json["items"] if each["namespace"] == namespace)


def complete_status(tool, having=""):
    """The first status with this text and every member's report.  A status waits under a second for a busy member."""

    def look():
        status = tool("status", "-d", "n1")
        is_complete = status.out and not re.search(r"\[(cut_off|unreachable)\]", status.out)
        return is_complete and having in status.out and status

    return until(look)


@pytest.mark.soak
def test_runbook_stops_a_namespace_that_has_all_connections(terminals, tool, store):
    text = subsection("runbook", "One namespace uses up a limit")
    listing, connections, block, end_leases, unblock = map(str.split, re.findall(r"^    trio-raft (.*)", text, re.M))
    with ExitStack() as stack:
        web = stack.enter_context(connect(terminals, "web"))
        web.put("page", "kept")
        stack.enter_context(suppress(LeaseLost))
        stack.enter_context(web.lock("deploy", ttl="1h"))
        for _ in range(MAX_CLIENTS - 1):
            stack.enter_context(connect(terminals, "web")).get("page")

        status = complete_status(tool, having="[full]")  # Clients move to the leader in the background.
        assert status.status == 3
        assert re.search(
            r"problem \[full\] n\d: .*connections.*'web'.*\n  remedy: .*trio-raft namespace block", status.out
        )
        assert re.search(r"^connections +n\d +\d+ +8 +web \d", status.out, re.M)
        assert re.search(r"^store leases +all +1 +20,000 +web 1$", status.out, re.M)
        for output in tool(*listing).out, tool("usage").out:
            assert re.search(r"^web +\d+ +1 +0 +0 +\d+ +\d+ +no$", output, re.M)
        lines = tool(*connections).out.splitlines()
        assert lines[0].split() == ["MEMBER", "NAMESPACE", "ADDRESS", "AGE", "PROTOCOL", "WATCHES"]
        assert len(lines) > MAX_CLIENTS
        assert all(re.fullmatch(r"n\d +web +127\.0\.0\.1:\d+ +[\d.]+s +native +\d", line) for line in lines[1:])

        blocked = tool(*block)
        assert (blocked.status, blocked.err) == (0, "")
        assert tool(*connections, "--json").json == {"ok": True, "items": [], "missing": {}}
        assert [row_of(tool, "web")[field] for field in ("is_blocked", "leases", "connections")] == [True, 1, 0]
        refused = tool("get", "page", "--tls=tls/client@web", "--timeout=2")
        assert (refused.status != 0, "'web' is blocked" in refused.err) == (True, True)
        assert "Check that" not in refused.err
        assert tool("put", "cart", "full", "--tls=tls/client@shop").status == 0
        assert complete_status(tool).status == 0

        assert tool(*end_leases[:-1]).status == 2  # It asks first.
        assert store.holders("web/deploy")
        assert tool(*end_leases, "--json").json == {"ok": True, "namespace": "web", "ended_leases": 1}
        assert not store.holders("web/deploy")

        assert [tool(*unblock).status, tool(*unblock).status] == [0, 3]
        assert web.get("page").value == "kept"


def test_limited_certificate_cannot_list_block_or_unblock(tool, store, monkeypatch):
    store.put("web/page", "kept")
    store.block_namespace("other")
    commands = "clients", "clients -d n1", "namespace block web", "namespace block shop --end-leases --yes"
    for command in *commands, "namespace unblock other":
        result = tool(*command.split(), "--tls=tls/client@shop")
        assert (result.status, result.out, "limited to the namespace 'shop'" in result.err) == (1, "", True), command
    [own] = tool("namespace", "list", "--json", "--tls=tls/client@shop").json["items"]
    assert (own["namespace"], own["is_blocked"], own["connections"]) == ("shop", None, None)
    assert store.blocked_namespaces() == ["other"]
    # An operator's shell may be in any namespace.
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "shop")
    assert tool("namespace", "unblock", "other").status == 0


@pytest.mark.parametrize("verb", ["block", "unblock"])
def test_two_different_namespaces_are_refused(tool, store, verb):
    result = tool("namespace", verb, "web", "--namespace=shop")
    assert (result.status, "Leave out --namespace" in result.err) == (2, True)
    assert store.blocked_namespaces() == []


def test_usage_shows_the_largest_user_of_each_limit(terminals, tool, store):
    store.commit(Put(f"team{number}/key", bytes(1000 + number)) for number in range(1000))
    try:
        with connect(terminals, "shop") as shop, shop.lock("till"):
            result = tool("usage")
        assert (result.status, result.err) == (0, "")
        table = result.out.partition("\n\n")[2].splitlines()
        assert {"team999", "shop"} <= {line.split()[0] for line in table[1:5]}
        assert (len(table), table[-1].endswith("more: see trio-raft namespace list")) == (23, True)
    finally:
        store.delete_prefix("team", atomic=False)


def test_many_equal_users_do_not_hide_the_largest_of_another_limit():
    rows = [*(Row(f"a{number}", False, size=5) for number in range(50)), Row("z", False, watches=1)]
    assert [row.namespace for row in largest_first(rows)[:3]] == ["a0", "z", "a1"]


def test_names_and_addresses_stay_text(tool, monkeypatch):
    texts = dict.fromkeys(("member", "namespace", "address", "protocol"), HOSTILE)
    answer = {"connections": [{**texts, "age": 1.0, "watches": 0}], "missing": {HOSTILE: HOSTILE}}
    monkeypatch.setattr(clients, "ask", lambda *_arguments, **_keywords: answer)
    result = tool("clients", "-d", "n1")
    assert (is_text(result.out, lines=2), is_text(result.err, lines=1)) == (True, True)
    assert tool("clients", "-d", "n1", "--json").json["items"] == answer["connections"]


@pytest.mark.soak
def test_clients_needs_no_quorum_and_names_the_missing_members(terminals, tool):
    terminals.members["n2"].end(signal.SIGKILL)
    terminals.members["n3"].process.send_signal(signal.SIGSTOP)
    try:
        for way in [], ["-d", "n1"]:
            result = tool("clients", "--json", *way)
            assert (result.status, result.json["ok"], [*result.json["missing"]]) == (1, False, ["n2", "n3"])
            assert re.findall(r"warning: the connections of (n\d) are not listed", result.err) == ["n2", "n3"]
    finally:
        terminals.members["n3"].process.send_signal(signal.SIGCONT)
        terminals.serve("n2")


@pytest.mark.soak
def test_asking_a_node_leaves_no_descriptor_for_a_child_to_close(tool):
    """The child of ``lock -d`` would close whatever has that number by then."""
    assert tool("clients", "-d", "n1").status == 0
    assert {number for number in forks._descriptors if not os.path.exists(f"/dev/fd/{number}")} == set()
