"""tooz keeps its lock when a renewal fails. So its leases must outlast an outage, or a lock has two holders."""

import json
import select
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.etcd.programs import (
    DEADLINE_SECONDS,
    eventually,
    keep_checking,
    need_modules,
    plain_environment,
)
from tests.etcd.proxies import haproxy, haproxy_of_the_manual
from tests.etcd.servers import our_cluster

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

TTL = 15
"""Of locks and of membership. tooz renews them at half of it."""


class User:
    """A running ``tooz_user.py``."""

    def __init__(self, process):
        self.process = process

    def ask(self, line):
        self.process.stdin.write(f"{line}\n".encode())
        assert select.select([self.process.stdout], [], [], DEADLINE_SECONDS)[0], f"no answer to {line}"
        return json.loads(self.process.stdout.readline())


@contextmanager
def tooz_user(name, cluster, server):
    options = {
        "ca_cert": cluster.client_files / "authority.pem",
        "cert_cert": cluster.client_files / "certificate.pem",
        "cert_key": cluster.client_files / "key.pem",
        "lock_timeout": TTL,
        "membership_timeout": TTL,
    }
    command = [sys.executable, Path(__file__).with_name("tooz_user.py")]
    command += [f"etcd3+{server.url}?{urlencode(options)}", name]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0, env=plain_environment()) as process:
        try:
            yield User(process)
        finally:
            process.kill()


@pytest.mark.soak
def test_locks_and_membership_outlast_an_outage_but_not_their_holder(tmp_path):
    """One holder's member stays up without a quorum, and the other's is down."""
    need_modules("tooz", "etcd3gw")
    with our_cluster(tmp_path, tls=True, patient=False) as store:
        leader = store.leader()
        survivor, follower = (member for member in store.members if member is not leader)
        with (
            tooz_user("ann", store, survivor) as ann,
            tooz_user("bob", store, follower) as bob,
            tooz_user("rival", store, survivor) as rival,
        ):
            holders = {"ann": ann, "bob": bob}
            for name, holder in holders.items():
                assert holder.ask("join")
                assert holder.ask(f"lock {name}")

            def nothing_is_lost():
                assert not rival.ask("lock ann")
                assert not rival.ask("lock bob")
                assert rival.ask("members") in (None, ["ann", "bob"])

            leader.kill()
            follower.kill()
            time.sleep(TTL + 5)
            # Bob's member first: with a quorum and without that member, he would rightly lose his lock.
            follower.restart()
            leader.start()
            keep_checking(TTL + 5, nothing_is_lost)
            eventually("both members", lambda: rival.ask("members") == ["ann", "bob"])
            eventually("two refusals", lambda: rival.ask("lock ann") is rival.ask("lock bob") is False)

            for holder in holders.values():
                holder.process.kill()
            for name in holders:
                eventually(f"the lock of {name}", lambda name=name: rival.ask(f"lock {name}"))
            eventually("an empty group", lambda: rival.ask("members") == [])


@pytest.mark.soak
def test_lock_outlasts_each_member_behind_haproxy(tmp_path):
    """The holder's member hangs, and then each member is killed in turn.  Each stays down until the next renewal."""
    need_modules("tooz", "etcd3gw")
    with (
        our_cluster(tmp_path, tls=True, patient=False) as store,
        haproxy(tmp_path, store, haproxy_of_the_manual(store)) as proxy,
        tooz_user("holder", store, proxy) as holder,
        tooz_user("rival", store, proxy) as rival,
    ):

        def rival_is_refused():
            acquired = rival.ask("lock job")
            assert not acquired
            return acquired is False

        def wait_for_renewal():
            before = holder.ask("renewals")
            eventually("a renewal", lambda: holder.ask("renewals") > before)
            eventually("a refusal", rival_is_refused)

        members = {member.header()["member_id"]: member for member in store.members}
        assert holder.ask("lock job")
        eventually("a refusal", rival_is_refused)

        # Its connections stay open, and tooz waits 30 s for an answer.  Only HAProxy can end that wait in time.
        hanging = members[holder.ask("server")]
        hanging.process.send_signal(signal.SIGSTOP)
        wait_for_renewal()
        hanging.process.send_signal(signal.SIGCONT)
        hanging.wait_until_ready()

        for member in store.members:
            member.kill()
            wait_for_renewal()
            member.restart()
