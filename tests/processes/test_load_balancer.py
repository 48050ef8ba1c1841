"""HAProxy, with the settings of docs/monitoring.md, sends requests only to members of ``serve --http`` that serve."""

import signal
from contextlib import ExitStack, suppress

import httpx2
import pytest

from tests.etcd.proxies import haproxy_command
from tests.etcd.servers import Server, running
from tests.processes.programs import TIMEOUT_SECONDS
from tests.processes.terminals import Terminals, until
from tests.support.manual import blocks
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")


@pytest.mark.soak
def test_haproxy_follows_the_members_health(tmp_path):
    def answering():
        """For six requests: the members whose metrics came back, or "nobody" for HAProxy's own 503."""
        with suppress(httpx2.TransportError):
            texts = [
                httpx2.get(f"{proxy.url}/metrics", timeout=TIMEOUT_SECONDS, trust_env=False).text for _ in range(6)
            ]
            return {next((name for name in http if f'node_id="{name}"' in text), "nobody") for text in texts}

    def serve(name):
        members = ",".join(f"{each}=127.0.0.1:{port}" for each, port in zip(http, ports, strict=False))
        command = f"trio-raft serve --node-id {name} -d {name} --members {members} --http {http[name]}"
        return terminals.start(command, TRIO_RAFT_ADDRESS="")

    with held_ports(7) as ports, ExitStack() as stack:
        terminals = Terminals(tmp_path, ports[:3], stack, tls=False)
        http = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports[3:6], start=1)}
        text = blocks("monitoring", "Load balancers", "text")[0].replace("bind :80", f"bind 127.0.0.1:{ports[6]}")
        for name, address in http.items():
            text = text.replace(f"10.0.0.{name[1]}:8001", address)
        assert "10.0.0." not in text
        (tmp_path / "haproxy.cfg").write_text(text)
        proxy = Server("haproxy", haproxy_command(tmp_path / "haproxy.cfg"), ports[6], tmp_path)
        stack.enter_context(running(proxy))

        members = {name: serve(name) for name in http}
        until(lambda: answering() == {"n1", "n2", "n3"})
        members["n1"].end(signal.SIGKILL)
        until(lambda: answering() == {"n2", "n3"})
        members["n2"].end(signal.SIGKILL)
        until(lambda: answering() == {"nobody"})
        assert httpx2.get(f"http://{http['n3']}/readyz", timeout=TIMEOUT_SECONDS, trust_env=False).status_code == 200
        serve("n1")
        until(lambda: answering() == {"n1", "n3"})
