"""The Sphinx extensions in docs/_ext: names link to the right objects, and no public name is left out."""

import re
import runpy
import subprocess
import sys
from html import unescape

import pytest

from tests.support.manual import DOCS

pytestmark = pytest.mark.real_clock

meaning = runpy.run_path(str(DOCS / "_ext" / "public_names.py"))["meaning"]


@pytest.mark.parametrize(
    ("code", "page", "target"),
    [
        ("NoLeader", "runbook", "NoLeader"),
        ("DiskSlow", "runbook", "events.DiskSlow"),
        ("Store.lock", "runbook", "store.Store.lock"),
        ('await store.put("a", 1)', "runbook", "store.Store.put"),
        ("open_store", "runbook", "store.open_store"),
        ("Config.timeouts", "runbook", "Config.timeouts"),
        ("heartbeat_timeout", "runbook", "Timeouts.heartbeat_timeout"),
        ("add_member", "runbook", "Node.add_member"),
        ("lock.check()", "runbook", "store.Lease.check"),
        ("check_machine", "runbook", "testing.check_machine"),
        ("trio_raft.sync", "runbook", "sync"),
        ("trio_raft.aio.Node", "runbook", "aio.Node"),
        ("trio_raft.aio.LeaseLost", "runbook", "store.LeaseLost"),
        ("cluster_id", "settings", "Config.cluster_id"),
        ("Put", "keys", "store.Put"),
        ("Put", "testing", "testing.Put"),
    ],
)
def test_name_has_its_meaning(code, page, target):
    """Trio's style comes first, then the page's subject; a shared class has one home."""
    assert meaning(code, page) == f"trio_raft.{target}"


@pytest.mark.parametrize(
    ("code", "page"),
    [
        *((word, "keys") for word in ("name", "status", "lock", "recover", "list()", "bytes", "trio_raft")),
        ("trio-raft status", "status"),
        ("store.yaml", "deployment"),
        ("threading.Lock", "keys"),
        ("max_clients=1", "keys"),
        ("cluster_id", "etcd"),  # several classes have it
        ("Client", "upgrading"),  # trio_raft or trio_raft.testing
        ("Counter.add(1)", "tutorial"),  # the tutorial's class
        ("disk_full", "status"),  # a problem's code
        ("applied_index", "monitoring"),  # a metric
        ("leader_address", "concepts"),  # a field of NotLeader
        ("start()", "etcd"),  # tooz's method
        ("Outcome", "contributing/architecture"),  # a private class
    ],
)
def test_other_code_has_no_meaning(code, page):
    """Plain words, ambiguous names and other people's names get no link."""
    assert meaning(code, page) is None


PAGE = """\
# About `NoLeader`

`NoLeader`, [`RaftError`](https://example.org), `status`, `Rejected`, `trio_raft.store.raw`, the logger
`trio_raft.store.raw`.

| setting | default | meaning |
|---|---|---|
| `replication_stall_timeout` | 10 | seconds |

```python
if x:
    y()
```

```{eval-rst}
.. reference:: trio_raft

   RaftError NoLeader TLS

.. reference:: trio_raft.store.raw
   :module:

   Transaction

.. reference:: trio_raft.testing

   Operation running_cluster
```
"""


@pytest.mark.slow
def test_a_page_is_built(tmp_path):
    """Only prose links, and only to what is documented. The build warns of the public names that are not."""
    pytest.importorskip("furo", reason="needs the extra docs")
    (tmp_path / "index.md").write_text(PAGE)
    command = [sys.executable, "-m", "sphinx", "-q", "-c", DOCS, tmp_path, tmp_path / "out"]
    ended = subprocess.run(command, capture_output=True, text=True, check=True, timeout=100)
    html = (tmp_path / "out" / "index.html").read_text(encoding="utf-8")
    prose = html.partition('class="sig ')[0]
    assert re.findall(r'class="name-link[^>]* title="([^"]+)"', prose) == ["trio_raft.NoLeader", "trio_raft.store.raw"]
    # The annotations of Transaction name a private alias Operation.
    assert not re.search(r'title="trio_raft\.testing[\w.]*\.Operation"', html)
    assert re.findall(r'class="column-label">([^<]+)', html) == ["default: ", "meaning: "]
    assert re.findall(r"--indent:(\d+)ch", prose) == ["0", "4"]
    # The docstring of an attribute, in a class from a private module.
    assert "The private key of the certificate" in html
    assert "AbstractAsyncContextManager" in html
    assert "AsyncIterator" not in html
    missing = re.findall(r"(\S+) is on no page", ended.stderr)
    assert "trio_raft.Rejected" in missing
    assert "trio_raft.NoLeader" not in missing


REFERENCE = """\
Reference
=========

::

    node.term  the current term

::

    x = 1  # no table

.. reference:: trio_raft

   Config Committed Limits ReplicatedSQLite Ticket

.. reference:: trio_raft.aio

   Ticket

.. reference:: trio_raft.sync

   Ticket

.. py:function:: from_attrs(size=attr_dict['size'].default)
.. py:function:: from_factory(items=NOTHING)
.. py:function:: from_repr(marker=<object object at 0x7f00>)
"""


@pytest.mark.slow
def test_the_reference_is_readable(tmp_path):
    """It shows values and public constructors, and links to Trio's calls. Generated source fails the build."""
    pytest.importorskip("furo", reason="needs the extra docs")
    (tmp_path / "api").mkdir()
    (tmp_path / "api" / "index.rst").write_text(REFERENCE)
    options = ["-q", "-W", "-D", "root_doc=api/index", "-D", "suppress_warnings=api_pages"]
    command = [sys.executable, "-m", "sphinx", *options, "-c", DOCS, tmp_path, tmp_path / "out"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
    assert ended.returncode == 1
    assert re.findall(r"(\S+) shows generated source", ended.stderr) == ["from_attrs", "from_factory", "from_repr"]
    assert ended.stderr.count("WARNING") == 3
    html = (tmp_path / "out" / "api" / "index.html").read_text(encoding="utf-8")
    text = unescape(re.sub(r"<[^>]*>", "", html))
    assert "automatic_voters: int = 3," in text
    assert "timeouts: Timeouts = Timeouts()," in text
    assert re.search(r"max_command_bytes: .* = 4 \* 1024 \* 1024,", text)
    assert "class ReplicatedSQLite(path: " in text
    assert text.count("class Ticket¶") == 3
    assert "_seed" not in text
    assert "begin_wait" not in text
    links = re.findall(r'class="name-link[^>]* title="([^"]+)"', html.partition('id="trio_raft.aio.Ticket"')[2])
    assert links.count("trio_raft.Ticket.settled") == links.count("trio_raft.Ticket.wait") == 2
    assert html.count("<table") == 1
