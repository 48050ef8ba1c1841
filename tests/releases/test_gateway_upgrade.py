"""A store of 0.3.0 gains ``--etcd`` in a rolling upgrade."""

import base64
import subprocess
from contextlib import ExitStack

from tests.etcd.servers import TOOL, Cluster, Server, run_tool, running, wait_for
from tests.support.ports import held_ports


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def test_the_gateway_reads_at_once_and_writes_after_the_last_upgrade(tmp_path, python_of):
    def read(server):
        [found] = server.post("/v3/kv/range", {"key": encoded("k")})[1]["kvs"]
        return found["value"], found["create_revision"], found["mod_revision"], found["version"]

    with held_ports(6) as ports, ExitStack() as stack:
        addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports[:3], start=1)}
        members = ",".join(f"{name}={address}" for name, address in addresses.items())
        old, new = [], []
        for name, port in zip(addresses, ports[3:], strict=True):
            command = [*TOOL, "serve", f"--node-id={name}", f"--members={members}"]
            command += [f"--data-directory={tmp_path / name}"]
            old.append(stack.enter_context(subprocess.Popen(command, **python_of("4e4a419"))))
            stack.callback(old[-1].kill)
            new.append(Server(name, [*command, f"--etcd=127.0.0.1:{port}"], port, tmp_path))
        for value in ("first", "second"):
            run_tool("put", "k", value, "--address", ",".join(addresses.values()), "--timeout", "30")

        write = "/v3/kv/put", {"key": encoded("k"), "value": encoded("third")}
        for process, server in zip(old, new, strict=True):
            process.terminate()
            process.wait(30)
            stack.enter_context(running(server)).wait_until_ready()
            assert read(server) == (encoded("second"), "3", "3", "1")
            if server is new[0]:
                status, answer = wait_for(lambda: "needs format 2" in str(reply := new[0].post(*write)) and reply)
                assert (status, answer["code"]) == (503, 14)

        Cluster(new, None).wait_until_ready()
        assert new[0].post(*write)[0] == 200
        assert [*map(read, new)] == [(encoded("third"), "3", "4", "2")] * 3
        run_tool("verify", "--data-directory", new[0].data_directory)
