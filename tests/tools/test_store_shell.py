"""The operator's commands for the store, against ``trio-raft serve``: quota, locks, queues and deletes by prefix."""

import io
import json
import os
import re
import shlex
import signal
import socket
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress

import attrs
import pytest

from tests.processes.programs import TIMEOUT_SECONDS
from tests.processes.terminals import open_terminals, until
from tests.support.manual import subsection
from trio_raft import NoLeader
from trio_raft.__main__ import main
from trio_raft._cli.store import destroying
from trio_raft.store import LeaseLost, Push, Put, Store
from trio_raft.store._client.calls import Calls
from trio_raft.store._format.commands_v2 import StoreDeletePrefixV2

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.real_clock]

STAMP = r"[0-9a-f]{16}-[0-9a-f]{16}"
UNKNOWN = "0000000000000000-0000000000000000"
HOSTILE = "-a\nforged  1  0\r\x1b[2J\x9b\u202e\u2028\t\\"


@attrs.frozen
class Result:
    status: int
    out: str
    err: str

    @property
    def json(self):
        return json.loads(self.out)


@pytest.fixture(scope="module")
def terminals(tmp_path_factory, warm_module):
    with open_terminals(tmp_path_factory.mktemp("shell")) as terminals:
        terminals.store.set_quota(1 << 30)  # Switches to store format 2, whichever test comes first.
        yield terminals


@pytest.fixture
def store(terminals):
    return terminals.store


@pytest.fixture
def tool(terminals, monkeypatch, capsys, shared_parser):
    """Runs a command in this process, without a terminal."""

    def run(*words):
        status = main(words)
        return Result(status, *capsys.readouterr())

    address = re.search(r"is serving on ([\d.:]*\d)", terminals.members["n1"].output)[1]
    monkeypatch.setenv("TRIO_RAFT_ADDRESS", address)
    monkeypatch.setenv("TRIO_RAFT_TIMEOUT", str(TIMEOUT_SECONDS))
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGPIPE)}
    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


@contextmanager
def terminal(monkeypatch, typed):
    """Standard input is a terminal in which this was typed, and standard error passes for one."""
    keyboard, device = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(device) as stdin, monkeypatch.context() as patch:
        patch.setenv("NO_COLOR", "1")
        patch.setattr(sys, "stdin", stdin)
        patch.setattr(sys.stderr, "isatty", lambda: True)
        keys.write(typed)
        yield


def fill(store, changes):
    for first in range(0, len(changes), 1000):
        store.commit(changes[first : first + 1000])


def fail(store, queue, value, error):
    job_id = store.push(queue, value)
    with suppress(type(error)), store.take(queue, attempts=1):
        raise error
    until(lambda: job_id in [job.id for job in store.list_jobs(f"{queue}/failed").items])
    return job_id


def is_text(output, *, lines):
    return output.count("\n") == lines and output.replace("\n", "").isprintable()


# ---------------------------------------------------------------------------------------- the runbook


def follow(tool, title):
    """Run a section's commands with the ids that they have printed, and return their output."""
    printed = ""
    for command in re.findall(r"^    trio-raft (.*)", subsection("runbook", title), re.M):
        result = tool(*shlex.split(re.sub(STAMP, lambda _: re.findall(STAMP, printed)[0], command)))  # noqa: B023
        assert (result.status, result.err) == (0, "")
        printed += result.out
    return printed


@pytest.fixture
def empty(store, tool):
    for queue in store.list_queues().items:
        assert tool("queue", "delete", "--all", "--yes", "--", queue.name).status == 0


def test_runbook_raises_the_quota_of_a_filling_store(store, tool, empty):
    store.put("filling", bytes(100_000))
    store.set_quota(store.usage().size + 10)
    refused = tool("put", "more", "x")
    assert refused.status == 1
    assert refused.err.endswith("raise the quota: trio-raft quota SIZE\n")
    assert "99% of the quota" in follow(tool, "A filling store")
    usage = tool("usage", "--json").json
    assert (usage["size"], usage["keys"], usage["quota"]) == (store.usage().size, store.usage().keys, 1 << 30)
    assert tool("put", "more", "x").status == 0


def test_remedy_of_a_full_store_frees_it(store, tool, empty):
    fill(store, [Put(f"hog/{n % 2}/{n}", bytes(200_000)) for n in range(4)])
    fill(store, [Push("hogs", bytes(700_000))])
    store.set_quota(store.usage().size)
    try:
        assert tool("put", "freed", "x").status == 1
        lines = tool("usage").out.splitlines()
        assert [line.split()[0] for line in lines[:6]] == ["size", "quota", "keys", "jobs", "leases", "BYTES"]
        assert [line.split()[2:] for line in lines[6:8]] == [["4", "prefix", "hog/"], ["1", "queue", "hogs"]]
        assert sum(int(line.split()[0].replace(",", "")) for line in lines[6:]) == store.usage().size
        assert [each["name"] for each in tool("usage", "hog/", "--json").json["shares"]] == ["hog/0/", "hog/1/"]
        assert tool("list", "--sizes", "hog/1").out == "hog/1/1\t200005\nhog/1/3\t200005\n"
        item = {"key": "hog/1/1", "size": 200_005, "revision": store.get("hog/1/1").revision}
        assert tool("list", "--sizes", "--json", "hog/1/1").json["items"] == [item]
        assert tool("delete", "--prefix", "hog/", "--yes").status == 0
        assert tool("queue", "delete", "--all", "hogs", "--yes").status == 0
        assert "hog" not in tool("usage").out
        assert tool("put", "freed", "x").status == 0
    finally:
        store.set_quota(1 << 30)


def test_usage_joins_pages_and_sums_the_small_rows(store, tool, empty):
    fill(store, [Put(f"wide/a:{n}", n, ttl=600 if n % 2 else None) for n in range(5100)])
    fill(store, [Put(f"wide/é{n}", n) for n in range(1100)] + [Put(f"wide/{HOSTILE}", bytes(5000))])
    store.push("wide/small", 1)
    try:
        usage = tool("usage", "--json").json
        assert sum(each["size"] for each in usage["shares"]) == usage["size"]
        assert "changed" not in [each["kind"] for each in usage["shares"]]
        inside = tool("usage", "wide/", "--json").json["shares"]
        assert [(each["kind"], each["name"], each["items"]) for each in (*inside[:3], *inside[20:])] == [
            ("prefix", "wide/a:", 5100),
            ("key", f"wide/{HOSTILE}", 1),
            ("queue", "wide/small", 1),
            ("other-key", None, 1100 - 17),
        ]
        assert is_text(tool("usage", "wide/").out, lines=5 + 1 + 21)
        assert [line.count("\t") for line in tool("list", "--sizes", "wide/").out.splitlines()] == [1] * 6201
    finally:
        store.delete_prefix("wide/", atomic=False)


@pytest.mark.parametrize(("old", "kind"), [(True, "json"), (5, "json"), (None, "json"), ([], "json"), (b"a", "bytes")])
def test_put_does_not_replace_another_type_with_text(store, tool, old, kind):
    revision = store.put("typed", old)
    for condition in ([], ["--expect", revision]):
        result = tool("put", "typed", "false", *condition)
        assert (result.status, result.out, store.get("typed").revision) == (2, "", revision)
        assert f"Add --type {kind}." in result.err


@pytest.mark.parametrize(
    ("old", "words", "new"),
    [
        ("a", ["false"], "false"),
        ("a", [""], ""),
        (True, ["--type", "json", "false"], False),
        (True, ["--type", "text", "false"], "false"),
        ("5", ["--type", "json", "6"], 6),
        (5, ["--type", "bytes", "6"], b"6"),
    ],
)
def test_put_replaces_text_and_any_type_that_it_is_told_to(store, tool, old, words, new):
    for is_conditional in (False, True):
        expect = ["--expect", store.put("typed", old)]
        result = tool("put", "typed", *words, *expect * is_conditional)
        item = store.get("typed")
        assert (result, repr(item.value)) == (Result(0, item.revision + "\n", ""), repr(new))


@pytest.mark.parametrize(
    ("kind", "data"), [("text", b""), ("text", b"\n"), ("text", b"\xef\xbb\xbf\r\n"), ("json", b"\r\n"), ("bytes", b"")]
)
@pytest.mark.parametrize("command", ["put", "queue push"])
def test_empty_input_is_refused(store, tool, monkeypatch, command, kind, data):
    """The command before the pipe has failed, or has echoed a variable that is unset."""
    store.put("piped", "kept")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    result = tool(*command.split(), "piped", "--type", kind)
    assert (result.status, "standard input is empty" in result.err) == (2, True)
    assert (store.get("piped").value, len(store.list_jobs("piped").items)) == ("kept", 0)


@pytest.mark.parametrize("value", ["-x1", "-dash", "-hello"])
def test_a_value_that_begins_with_a_dash_is_stored_as_its_error_advises(store, tool, capsys, value):
    key = f"dashed{value}"
    with pytest.raises(SystemExit) as refused:
        tool("put", key, value)
    assert (refused.value.code, store.get(key)) == (2, None)
    assert tool("put", key, *capsys.readouterr().err.rpartition("as in: ")[2].split()).status == 0
    assert store.get(key).value == value


def test_a_newline_is_a_value_of_bytes(store, tool, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\n")))
    assert (tool("put", "newline", "--type", "bytes").status, store.get("newline").value) == (0, b"\n")


def test_a_boolean_as_python_writes_it_gets_no_advice_to_store_text(tool):
    result = tool("put", "--type", "json", "flag", "False")
    assert (result.status, "In JSON, that is false" in result.err) == (2, True)


@pytest.mark.parametrize(("others", "expected"), [([True], (2, True)), (["other"] * 100, (0, "false"))])
def test_put_checks_what_another_writer_has_just_put(store, tool, monkeypatch, others, expected):
    get, left = Store.get, [*others]

    async def get_and_be_overtaken(self, key):
        item = await get(self, key)
        if left:
            await self.put(key, left.pop())
        return item

    store.put("raced", "text")
    with monkeypatch.context() as patch:
        patch.setattr(Store, "get", get_and_be_overtaken)
        result = tool("put", "raced", "false")
    assert (result.status, store.get("raced").value) == expected


def test_only_a_terminal_shows_types_apart(store, tool, monkeypatch, empty):
    fill(store, [Put("shown/a", "false"), Put("shown/b", False), Put("shown/c", "two\nlines")])
    job_id = store.push("shown", "1")

    def outputs():
        gets = [tool("get", f"shown/{name}").out for name in "abc"]
        jobs = tool("queue", "jobs", "shown").out.split()[-2], tool("queue", "show", job_id).out.split()[5]
        return tool("list", "shown/").out.split()[1::2], gets, jobs

    assert outputs() == (["false", "false", r"two\nlines"], ["false\n", "false\n", "two\nlines\n"], ("1", "1"))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    gets = ['"false"\n', "false\n", "two\nlines\n"]
    assert outputs() == (['"false"', "false", r'"two\nlines"'], gets, ('"1"', '"1"'))


def test_runbook_finds_and_ends_a_stuck_lock(terminals, store, tool):
    holder = terminals.start("trio-raft lock --ttl 60 backup -- sh -c 'echo running; exec sleep 1000' secret")
    holder.wait_for("running")
    place = f"process {holder.process.pid} on {socket.gethostname()}"
    assert store.holders("backup")[0].value == {"host": socket.gethostname(), "pid": holder.process.pid}
    for option in ("--no-wait", "--wait-timeout=0.1", "--limit=2"):
        refused = tool("lock", option, "backup", "--", "true")
        assert refused.status == 124
        assert place in refused.err
    until(lambda: store.list_locks("backup").items[0].waiting == 0)
    assert place in follow(tool, "A stuck lock")
    assert holder.end() == 123
    assert store.holders("backup") == ()


def test_runbook_requeues_a_failed_job(store, tool, empty):
    job_id = fail(store, "mail", {"to": "ann"}, ConnectionRefusedError("smtp"))
    printed = follow(tool, "Failed jobs")
    assert re.search(rf'^{job_id} +waiting +0 +\S+Z +{{"to": "ann"}} +"ConnectionRefusedError: smtp"$', printed, re.M)
    assert printed.endswith("requeued 1 job\nrequeued 0 jobs\n")
    with store.take("mail", wait=False) as job:
        assert (job.id, job.attempt) == (job_id, 1)


def test_runbook_finds_and_deletes_a_job_that_hangs(store, tool, empty):
    jobs, job_id = [], store.push("mail", {"to": "ann"})
    with store.worker("mail", lambda job: jobs.append(job) or job.lost.wait(TIMEOUT_SECONDS)):
        until(lambda: jobs)
        shown = tool("queue", "show", job_id, "--json").json
        assert shown == {"ok": True, **attrs.asdict(store.get_job(job_id))}
        assert re.search(
            r'^queue     mail\nstate     running\nvalue     {"to": "ann"}\nattempts  0\ndue       \S+Z\n'
            rf"holder    process {os.getpid()} on {re.escape(socket.gethostname())}\nsince     \S+Z\nerror     -$",
            follow(tool, "A job hangs"),
            re.MULTILINE,
        )
        assert jobs[0].lost.wait(TIMEOUT_SECONDS)
    gone = tool("queue", "show", job_id, "--json")
    assert (gone.status, gone.json["error"]["type"]) == (3, "NotFound")


def test_show_keeps_a_failed_jobs_queue_value_holder_and_error_text(store, tool, empty, monkeypatch):
    def fail_it(_job):
        raise ValueError(HOSTILE)

    monkeypatch.setattr(socket, "gethostname", lambda: HOSTILE)
    job_id = store.push(HOSTILE, [HOSTILE, b"\0"])
    with store.worker(HOSTILE, fail_it, attempts=1):
        until(lambda: store.get_job(job_id).state == "failed")
    assert is_text(tool("queue", "show", job_id).out, lines=8)
    shown = tool("queue", "show", job_id, "--json").json
    assert (shown["attempts"], shown["holder"]["host"], shown["error"]) == (1, HOSTILE, f"ValueError: {HOSTILE}")
    assert shown["value"] == [HOSTILE, {"$base64": "AA=="}]


def test_show_tells_a_delayed_job_and_refuses_a_malformed_id(store, tool, empty, held_address):
    assert "\nstate     delayed\n" in tool("queue", "show", store.push("later", 1, delay="1h")).out
    refused = tool("queue", "show", "mail", "--address", held_address)
    assert (refused.status, refused.err.partition(". ")[0]) == (2, "error: 'mail' is no job's id")


# ---------------------------------------------------------------------------------------- asking first


@pytest.mark.parametrize(
    "words", ["delete --prefix ask/", "queue delete --all ask", "unlock ask", "quota 1"], ids=lambda words: words[:5]
)
def test_destroying_needs_consent(store, tool, monkeypatch, request, words):
    def state():
        return store.get("ask/1"), store.queue_length("ask"), store.holders("ask"), store.usage().quota

    request.addfinalizer(lambda: store.set_quota(1 << 30))
    store.commit([Put("ask/1", 1), Push("ask", 1)])
    with suppress(LeaseLost), store.lock("ask", ttl=60):
        before = state()
        refused = tool(*words.split(), "--json")
        assert (refused.status, refused.json["ok"], "--yes" in refused.err) == (2, False, True)
        for typed in (b"\n", b"no\n", b"\x04", b"\xff\n"):
            with terminal(monkeypatch, typed):
                assert tool(*words.split()).status == 1
        assert state() == before
        with terminal(monkeypatch, b"y\n"):
            done = tool(*words.split(), "--json")
        assert (done.status, done.json["ok"], done.err.endswith("[y/N] ")) == (0, True, True)
        assert state() != before


def test_unanswered_question_ends(tool, monkeypatch):
    tool("put", "unanswered", "1")
    monkeypatch.setattr(destroying, "ANSWER_SECONDS", 0.05)
    monkeypatch.setattr(destroying, "_read_answer", (over := threading.Event()).wait)
    with terminal(monkeypatch, b""):
        assert tool("delete", "--prefix", "unanswered").status == 1
    over.set()
    assert tool("get", "unanswered").status == 0


def test_lock_that_changes_hands_during_the_question_stays(store, tool, monkeypatch):
    def answer():
        first.close()
        second.enter_context(store.lock("hands", ttl=60))
        return b"y\n"

    monkeypatch.setattr(destroying, "_read_answer", answer)
    with ExitStack() as first, ExitStack() as second, terminal(monkeypatch, b""):
        first.enter_context(store.lock("hands", ttl=60))
        assert tool("unlock", "hands").status == 4
        assert len(store.holders("hands")) == 1


# ---------------------------------------------------------------------------------------- many keys and jobs


def test_prefix_with_many_keys_is_deleted(store, tool):
    fill(store, [Put(f"many/{number}", 0) for number in range(2500)] + [Put("many", 0)])
    assert "delete 2,500 keys" in tool("delete", "--prefix", "many/").err
    assert tool("delete", "many/", "--prefix", "--yes", "--json").json["deleted"] == 2500
    assert [item.key for item in store.list("many").items] == ["many"]


def test_partial_delete_says_so(store, tool, monkeypatch):
    def propose(calls, command, real=Calls.propose, **options):
        if isinstance(command, StoreDeletePrefixV2) and command.start:
            raise NoLeader(5, "")
        return real(calls, command, **options)

    fill(store, [Put(f"part/{number}", 0) for number in range(1001)])
    monkeypatch.setattr(Calls, "propose", propose)
    result = tool("delete", "--prefix", "--yes", "part/", "--json")
    assert (result.status, result.json["error"]["type"]) == (6, "Incomplete")
    assert "deleted at least 1,000 keys" in result.err


@pytest.mark.soak
def test_whole_queue_is_listed_and_requeued_once_although_its_jobs_fail_again(store, tool, monkeypatch):
    async def requeue_and_fail(self, job_id, real=Store.requeue_job):
        await real(self, job_id)
        await self.push("again/failed", "failed again")

    fill(store, [Push("again/failed", number) for number in range(1100)])
    assert is_text(tool("queue", "jobs", "again/failed").out, lines=1101)
    monkeypatch.setattr(Store, "requeue_job", requeue_and_fail)
    assert tool("queue", "requeue", "--all", "again/failed", "--json").json["requeued"] == 1100
    assert sorted(job["value"] for job in tool("queue", "jobs", "again", "--json").json["items"]) == [*range(1100)]
    assert tool("queue", "delete", "--all", "again/failed", "--yes").out == "deleted 1,100 jobs\n"
    assert tool("queue", "list", "again", "--json").json["items"] == [{"name": "again", "waiting": 1100, "taken": 0}]


def test_unknown_job_does_not_stop_the_others(store, tool):
    first, second = (tool("queue", "push", "some", "--delay", "1h", "--type", "json", "[1]").out.strip() for _ in "12")
    assert tool("queue", "delete", first, "some").status == 2
    assert [job.value for job in store.list_jobs("some").items] == [[1], [1]]
    result = tool("queue", "delete", first, UNKNOWN, second, first)
    assert (result.status, f"deleted 2 jobs, but did not find {UNKNOWN}:" in result.err) == (3, True)
    assert store.queue_length("some") == 0


# ---------------------------------------------------------------------------------------- holders


def test_singleton_shows_its_process(store, tool):
    with store.singleton("report", lambda _lock: None, every="1h", ttl=60):
        until(lambda: store.holders("report"))
        assert f"process {os.getpid()} on {socket.gethostname()}" in tool("locks", "report").out


def test_token_ends_one_holder_of_a_semaphore(store, tool):
    with (
        store.lock("two", ttl=60, limit=2) as kept,
        suppress(LeaseLost),
        store.lock("two", ttl=60, limit=2, value=7) as ended,
    ):
        result = tool("unlock", "two", "--token", ended.token, "--json")
        listed = tool("locks", "two", "--json")
    assert result.json["ended"] == [{"token": ended.token, "value": 7}]
    holders = [{"token": kept.token, "value": {"host": socket.gethostname(), "pid": os.getpid()}}]
    assert listed.json["items"] == [{"name": "two", "limit": 2, "waiting": 0, "holders": holders}]


# ---------------------------------------------------------------------------------------- bad input


@pytest.mark.parametrize("value", [HOSTILE, HOSTILE.encode(), {"host": HOSTILE, "pid": 1}, {HOSTILE: 1}], ids=range(4))
def test_names_values_and_errors_stay_text(store, tool, monkeypatch, empty, value):
    with store.lock(HOSTILE, ttl=60, value=value):
        assert is_text(tool("locks", "--", "-a").out, lines=2)
        with terminal(monkeypatch, b"n\n"):
            assert is_text(tool("unlock", "--", HOSTILE).err, lines=1)
    fail(store, HOSTILE, value, ValueError(f"{HOSTILE}\ud800"))
    store.push(failed := f"{HOSTILE}/failed", "\x1b" * (1 << 20))
    assert is_text(tool("queue", "list").out, lines=2)
    assert is_text(jobs := tool("queue", "jobs", "--", failed).out, lines=3)
    assert len(jobs) < 2000
    assert HOSTILE in tool("queue", "jobs", "--json", "--", failed).json["items"][0]["error"]
    with terminal(monkeypatch, b"y\n"):
        assert is_text(tool("queue", "delete", "--all", "--", failed).err, lines=0)


@pytest.mark.parametrize(
    ("words", "status", "advice"),
    [
        ("quota 1M", 2, "800MiB"),
        ("quota 9999999TiB9", 2, "800MiB"),
        ("quota 99999999999TiB", 2, "2**63"),
        ("unlock nobody", 3, "trio-raft locks"),
        ("unlock nobody --token 5", 2, "token"),
        (f"unlock nobody --token {UNKNOWN}", 4, "no holder"),
        ("locks \udcff", 2, "Unicode"),
        ("queue jobs \udcff", 2, "Unicode"),
        ("queue requeue mail/failed", 2, "--all QUEUE"),
        ("queue requeue --all mail", 2, "'mail/failed'"),
        ("queue delete --all --yes ''", 2, "empty"),
        ("delete --prefix --yes ''", 2, "empty"),
        ("put k v --expect 5", 2, "--expect must"),
        ("watch --after ffffffffffffffff-ffffffffffffffff", 7, "without --after"),
    ],
    ids=range(14),
)
def test_refusals_advise_the_shell(tool, words, status, advice):
    result = tool(*shlex.split(words), "--json")
    assert result.status == status
    assert advice in result.json["error"]["message"]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("encoding", ["ascii", "cp1252", "utf-16", "utf-8"])
def test_json_is_valid_in_every_encoding(store, tool, monkeypatch, encoding):
    def printed(*words):
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", out := io.TextIOWrapper(io.BytesIO(), encoding=encoding))
            assert tool(*words).status == 0
        return out.buffer.getvalue()

    store.put("zoë😀", value := {"name": "Zoë 😀\x85"})
    assert json.loads(printed("get", "zoë😀")) == value
    assert json.loads(printed("get", "zoë😀", "--json"))["value"] == value
    key, text = printed("list", "zoë").decode(encoding).split("\t")
    assert (json.loads(f'"{key}"'), json.loads(text)) == ("zoë😀", value)
