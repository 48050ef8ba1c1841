"""The releases refuse a limited certificate, and share a cluster with members that serve one (A7)."""

import json
import shutil
import ssl
import subprocess
import sys
from contextlib import ExitStack
from functools import partial

import attrs
import pytest
import trio

from tests.etcd.servers import TOOL, Server, run_tool, wait_for
from tests.support.disk import SMALL_LOG
from tests.support.extent import extent
from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from tests.support.tls import Authority
from trio_raft import HandshakeRefused, PermissionDenied, Timeouts, open_client
from trio_raft._client.client import settings_of
from trio_raft._client.members import handshake_of
from trio_raft._runtime.threads import client_environment
from trio_raft._transport.channel import dial
from trio_raft._transport.default import own_transport
from trio_raft._types.messages import CLIENT, Purpose
from trio_raft._types.rights import Rights
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format.commands_v1 import AddV1, StoreCommitV1

WITHOUT_LIMITS = "8f1b4dd2"
"""0.4.0, the last release that knows no limited certificates."""
SHOP = Rights("shop", may_write=True).uri

MEMBER = """
import json, pathlib, sys, trio, trio_raft
from tests.golden.sample import SMALL_FILES
from tests.releases.outside import Board

async def main(directory, members):
    files = {"certificate": "n1.pem", "key": "n1.key", "authority": "authority.pem"}
    tls = trio_raft.TLS(**{part: directory / name for part, name in files.items()})
    place = {"node_id": "n1", "cluster_id": "demo", "members": members, "data_directory": directory / "n1"}
    config = trio_raft.Config(**place, tls=tls, max_clients=5, limits=SMALL_FILES)
    async with trio_raft.open_node(config, Board()):
        print(trio_raft.__file__, flush=True)
        await trio.sleep_forever()

trio.run(main, pathlib.Path(sys.argv[1]), json.loads(sys.argv[2]))
"""


async def is_certificate_refused(authority, address, name, sender, purpose):
    config = settings_of([address], "demo", authority.issue("other", name), Timeouts(**TIMEOUTS), insecure=False)
    member = config if sender == CLIENT else attrs.evolve(config, node_id=sender, address=address)
    # A member would not start with a limited certificate.
    transport = await own_transport(member if name == sender else config, client_environment())
    greeting = {"receiver": "n1", "purpose": purpose, "environment": client_environment(), "timeouts": config.timeouts}
    try:
        await (await dial(transport, address, handshake_of(member, boot_id="boot"), **greeting)).drop()
    except HandshakeRefused as error:
        return error.code == "certificate"
    return False


@pytest.mark.parametrize("release", extent([WITHOUT_LIMITS], ["abc1bd2", "4e4a419", WITHOUT_LIMITS]))
def test_old_member_refuses_a_limited_certificate(tmp_path, python_of, release):
    """Also if the namespace has the name of a member, or that of all clients."""
    authority, options = Authority(tmp_path), python_of(release)
    authority.issue("n1")
    with held_ports(2) as ports, ExitStack() as stack:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        command = [sys.executable, "-c", MEMBER, tmp_path, json.dumps(members)]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options))
        stack.callback(process.kill)
        assert release in process.stdout.readline()
        is_refused = partial(trio.run, is_certificate_refused, authority, members["n1"])
        for sender, purpose in (CLIENT, Purpose.CLIENT), ("n2", Purpose.CONTROL), ("n3", Purpose.JOIN):
            assert not is_refused(sender, sender, purpose)
            for rights in Rights("shop", may_write=False), Rights(sender, may_write=True):
                assert is_refused(rights.uri, sender, purpose)


def status_at_gateway(server, tls):
    server.context = ssl.create_default_context(cafile=tls.authority)
    server.context.load_cert_chain(tls.certificate, tls.key)
    return server.post("/v3/kv/range", {"key": "c2hvcC9h"})[0]  # shop/a


def test_rolling_upgrade(tmp_path, python_of):
    """An old member applies the commands of a limited client's session, also from a snapshot that has its owner."""
    authority = Authority(tmp_path / "tls")
    shop, full = authority.issue("shop", SHOP), authority.issue(CLIENT)

    def start(name, release):
        options, server = python_of(release), servers[name]
        options["env"] |= SMALL_LOG | {f"TRIO_RAFT_SNAPSHOTS_{each}_ENTRIES": "0" for each in ("TRAILING", "PINNED")}
        with server.log_file.open("ab") as log:
            server.process = stack.enter_context(subprocess.Popen(server.command, stderr=log, **options))
        stack.callback(server.process.kill)

    def tool(name, *words):
        return run_tool(*words, "--data-directory", tmp_path / name).stdout

    async def visit():
        async with (
            open_client(addresses, "store", StoreMachine, tls=shop, timeouts=Timeouts(**TIMEOUTS)) as client,
            use_store(client) as store,
        ):
            with pytest.raises(PermissionDenied):
                await store.set_quota(1)
            return await store.add("visits")

    async def add_with(key):
        """In a session that outlives its client.  Returns the key."""
        async with open_client(addresses, "store", StoreMachine, tls=shop, timeouts=Timeouts(**TIMEOUTS)) as client:
            key = key or await client.new_key()
            await client.propose(StoreCommitV1([AddV1("shop/keyed", 1)], {}, "", ""), key=key)
            return key

    with held_ports(6) as ports, ExitStack() as stack:
        addresses, servers = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports[:3], 1)}, {}
        for name, port in zip(addresses, ports[3:], strict=True):
            tls = authority.issue(name, name, "127.0.0.1")
            (files := tmp_path / "tls" / name).mkdir()
            for part in "authority", "certificate", "key":
                shutil.copy(getattr(tls, part), files / f"{part}.pem")
            command = [*TOOL, "serve", f"--node-id={name}", f"--data-directory={tmp_path / name}", f"--tls={files}"]
            command += [f"--members={','.join(map('='.join, addresses.items()))}", f"--etcd=127.0.0.1:{port}"]
            servers[name] = Server(name, command, port, tmp_path)
            start(name, None if name == "n3" else WITHOUT_LIMITS)
        for server in servers.values():
            wait_for(lambda server=server: status_at_gateway(server, full) == 200)
        assert [status_at_gateway(each, shop) for each in servers.values()] == [403, 403, 200]

        tool("n1", "transfer", "n1")
        assert trio.run(visit) == 1
        tool("n1", "verify")

        servers["n2"].kill()
        tool("n1", "transfer", "n3")
        assert trio.run(visit) == 2
        key = trio.run(add_with, None)
        tool("n3", "backup", tmp_path / "backup")
        # First it is sent the snapshot, and then it starts with it.
        for _ in range(2):
            start("n2", WITHOUT_LIMITS)
            wait_for(lambda: status_at_gateway(servers["n2"], full) == 200)
            trio.run(add_with, key := key.next())
            tool("n3", "verify")
            servers["n2"].kill()
        assert "installed" in servers["n2"].log
        start("n2", None)
        wait_for(lambda: status_at_gateway(servers["n2"], shop) == 200)
        tool("n3", "transfer", "n2")
        assert trio.run(visit) == 3
