"""Applications and Patroni on the same members, each with a limited certificate, as etcd.md says."""

import re
import socket
import subprocess
import sys
from contextlib import contextmanager

import httpx2
import pytest

from tests.etcd.calling import body_of
from tests.etcd.programs import keep_checking, need_modules
from tests.etcd.servers import our_cluster, run_tool, wait_for
from tests.etcd.test_patroni import HAS_LOCK, ROWS, STARTED, Orders, etcd3_section, wait_for_log
from tests.processes.programs import ROOT, TIMEOUT_SECONDS, environment
from tests.support.manual import blocks
from trio_raft.sync import connect_store

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.soak, pytest.mark.real_clock]

REFUSED = "Username or password not set"


def addresses_of(cluster):
    return ",".join(member.address for member in cluster.members)


def settings_of_the_manual(limited):
    import yaml

    [text] = blocks("etcd", "Namespaces", "yaml")
    shown = yaml.safe_load(re.sub("tls/client.patroni", str(limited.client_files), text))
    shown["etcd3"]["hosts"] = ",".join(f"127.0.0.1:{member.port}" for member in limited.members)
    return shown


class Application:
    """A running ``examples/fastapi_store.py``.  Each of its mails goes to its own name."""

    def __init__(self, name, limited, http, log_file):
        self.name, self.limited, self.http, self._log_file = name, limited, http, log_file
        self.tried, self.accepted = 0, set()

    @property
    def log(self):
        return self._log_file.read_text()

    def push(self):
        """The recipe fails fast, so an election may refuse a mail."""
        self.tried += 1
        status = self.http.post("/mail", json={"to": self.name, "text": str(self.tried)}).status_code
        assert status in (202, 503)
        if status == 202:
            self.accepted.add(str(self.tried))
        return status == 202

    def check_that_it_works(self, operator, step):
        reports = self.log.count("made a report")
        operator.put(f"{self.name}/flags/{self.name}", step)
        wait_for(lambda: self.http.get("/flags").json() == {"flags": {self.name: step}, "is_current": True}, "the flag")
        for _ in range(6):
            wait_for(self.push, "an accepted mail")
        wait_for(lambda: self.accepted <= set(re.findall(rf"sent '(\d+)' to '{self.name}'", self.log)), "all mails")
        wait_for(lambda: self.log.count("made a report") > reports, "a report")
        assert set(re.findall(r"sent '\d+' to '(\w+)'", self.log)) == {self.name}
        assert "Traceback" not in self.log


@contextmanager
def application(directory, cluster, name):
    limited, log_file = cluster.limited_to(name), directory / f"{name}.log"
    variables = {"TRIO_RAFT_ADDRESS": addresses_of(cluster), "TRIO_RAFT_TLS": str(limited.client_files)}
    variables |= {"REPORT_EVERY": "2s", "PYTHONWARNINGS": "default"}
    with socket.create_server(("127.0.0.1", 0)) as listener, log_file.open("wb") as log:
        command = [sys.executable, "-m", "uvicorn", "fastapi_store:app", f"--app-dir={ROOT / 'examples'}"]
        command += [f"--fd={listener.fileno()}", "--no-access-log"]
        url, headers = f"http://127.0.0.1:{listener.getsockname()[1]}", {"Connection": "close"}
        with (
            subprocess.Popen(
                command, stdout=log, stderr=log, env=environment() | variables, pass_fds=[listener.fileno()]
            ) as process,
            httpx2.Client(base_url=url, headers=headers, timeout=TIMEOUT_SECONDS, trust_env=False) as http,
        ):
            try:
                yield Application(name, limited, http, log_file)
            finally:
                process.kill()
                print(f"---- {name}\n{log_file.read_text()}")  # noqa: T201  # pytest shows it after a failure


def try_to_depose(application, cluster):
    """Through both ports of each member that runs."""
    key, running = {"key": b"/patroni/orders/leader"}, [each.is_running for each in cluster.members]
    [before] = cluster.leader().post("/v3/kv/range", body_of(key))[1]["kvs"]
    attempts = [("kv/range", key), ("kv/put", key), ("kv/deleterange", key), ("lease/revoke", {"ID": before["lease"]})]
    for member, is_running in zip(application.limited.members, running, strict=True):
        for call, request in attempts if is_running else ():
            assert member.post(f"/v3/{call}", body_of(request))[0] == 403
    with connect_store(addresses_of(cluster).split(","), tls=application.limited.client_files) as store:
        assert store.get("/patroni/orders/leader") is None
        store.delete_prefix("/")
    assert cluster.leader().post("/v3/kv/range", body_of(key))[1]["kvs"] == [before]


def test_two_applications_and_patroni_share_three_members_through_a_failover(tmp_path):
    """The leader stays down for longer than the primary's lease would last without a renewal."""
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import TIMING, patroni_node

    with (
        our_cluster(tmp_path / "store", tls=True, patient=False) as cluster,
        patroni_node(tmp_path / "only", {}) as node,
        application(tmp_path, cluster, "shop") as shop,
        application(tmp_path, cluster, "shop2") as shop2,
        connect_store(addresses_of(cluster).split(","), tls=cluster.client_files) as operator,
    ):
        node.replace_settings(**settings_of_the_manual(cluster.limited_to("patroni")))
        node.start()
        wait_for_log(node, HAS_LOCK)
        orders, started = Orders(node), node.sql(STARTED)

        def is_undisturbed():
            shop.push()
            shop2.push()
            orders.write(node)
            assert (node.sql(STARTED), node.timeline()) == (started, 1)

        def check_all(step):
            for each in shop, shop2:
                each.check_that_it_works(operator, step)
                try_to_depose(each, cluster)
            wait_for_log(node, HAS_LOCK, meanwhile=is_undisturbed)
            assert re.search(r"only .* Leader .* running", node.run("patronictl list"))

        check_all("start")
        cluster.leader().kill()
        keep_checking(TIMING["ttl"] + 5, is_undisturbed)
        check_all("failover")
        assert not re.search(f"demot|{REFUSED}", node.log(), re.IGNORECASE)
        assert node.sql(ROWS) == orders.rows
        flags = f"--address={addresses_of(cluster)}", f"--tls={cluster.client_files}"
        listed = run_tool("schedule", "list", *flags).stdout
        assert re.findall(r"\S*report", listed) == ["shop/report", "shop2/report"]


def test_a_running_patroni_changes_to_a_limited_certificate(tmp_path):
    """PostgreSQL keeps running, also after a first attempt with the wrong namespace."""
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import patroni_node

    with (
        our_cluster(tmp_path / "store", 1, tls=True) as cluster,
        patroni_node(tmp_path / "only", etcd3_section(cluster)) as node,
    ):
        node.start()
        wait_for_log(node, HAS_LOCK, times=2)
        orders, started = Orders(node), node.sql(STARTED)
        wrong, right = cluster.limited_to("patroni"), cluster.limited_to("service")

        def write():
            orders.write(node)

        def restart_with(limited, *, until):
            node.replace_settings(etcd3=etcd3_section(limited))
            node.restart_patroni()
            wait_for_log(node, until, meanwhile=write)

        node.run("patronictl pause --wait")
        wait_for_log(node, "PAUSE", meanwhile=write)
        restart_with(right, until="PAUSE: no action")
        assert re.search(r"only .* Leader .* running", node.run("patronictl list"))
        assert REFUSED not in node.log()
        restart_with(wrong, until=REFUSED)
        restart_with(right, until="PAUSE: no action")
        node.run("patronictl resume --wait")
        wait_for_log(node, "INFO: no action", times=2, meanwhile=write)
        assert (node.sql(STARTED), node.timeline(), node.sql(ROWS)) == (started, 1, orders.rows)
        assert right.members[0].post("/v3/kv/range", body_of({"key": b"/service/orders/leader"}))[1]["count"] == "1"
