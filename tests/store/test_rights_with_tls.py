"""A real certificate tells both the member and the program its namespace (A7)."""

import pytest
import trio

from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from tests.support.scenario import limits_with
from tests.support.tls import Authority
from trio_raft import TLS, Config, Timeouts, open_client
from trio_raft._types.rights import Rights
from trio_raft.store import ConfigurationError, PermissionDenied, StoreFull, StoreMachine, connect_store, open_store
from trio_raft.store._format.commands_v1 import StoreGetV1

pytestmark = pytest.mark.real_clock

SHOP = Rights("shop", may_write=True).uri


@pytest.mark.parametrize("required", [True, False])
async def test_certificate_names_the_namespace(tmp_path, monkeypatch, required):
    authority, timeouts = Authority(tmp_path / "tls"), Timeouts(**TIMEOUTS)
    shop, reader = authority.issue("shop", SHOP), authority.issue("reader", Rights("shop", may_write=False).uri)
    with held_ports(1) as [port], trio.fail_after(60):
        members = {"n1": f"127.0.0.1:{port}"}
        config = Config(
            node_id="n1",
            cluster_id="store",
            members=members,
            data_directory=tmp_path / "n1",
            tls=authority.issue("n1", required=required),
            max_clients=10,
            timeouts=timeouts,
            limits=limits_with(),
        )
        async with open_store(config) as operator:
            for namespace in None, "shop":
                async with connect_store(members, tls=shop, namespace=namespace, timeouts=timeouts) as store:
                    await store.add("visits")
                    with pytest.raises(PermissionDenied, match="limited to the namespace 'shop'"):
                        await store.usage()
            await operator.set_quota(1000)
            async with connect_store(members, tls=shop, timeouts=timeouts) as store:
                for each, advice in (store, "or ask the store's operator"), (operator, "or call set_quota"):
                    with pytest.raises(StoreFull, match=advice):
                        await each.put("large", bytes(2000))
            async with connect_store(members, tls=reader, timeouts=timeouts) as store:
                with pytest.raises(PermissionDenied, match="limited to reading"):
                    await store.add("visits")
                assert (await store.get("visits")).value == 2
                for background in store.worker, store.singleton:
                    with pytest.raises(PermissionDenied, match="limited to reading"):
                        background("mails", trio.sleep)
            assert [item.key for item in (await operator.list()).items] == ["shop/visits"]
            async with open_client(members, "store", StoreMachine, tls=shop, timeouts=timeouts) as client:
                with pytest.raises(PermissionDenied):
                    await client.query(StoreGetV1("visits"))

            monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "vault")
            for namespace in None, "shop2":
                with pytest.raises(ConfigurationError, match="but the certificate is limited to 'shop'"):
                    async with connect_store(members, tls=shop, namespace=namespace):
                        pass


@pytest.mark.parametrize("names", [(SHOP, "client"), ("trio-raft://namespace/client",), (SHOP + "/",)])
async def test_program_is_told_that_its_rights_are_unreadable(tmp_path, names):
    with held_ports(1) as [port]:
        tls = Authority(tmp_path).issue("shop", *names)
        with pytest.raises(ConfigurationError, match="a limited one has a single name"):
            async with connect_store([f"127.0.0.1:{port}"], tls=tls):
                pass


def as_secret(tls, directory):
    """The files under the names that cert-manager gives them."""
    directory.mkdir()
    for name, file in {"tls.crt": tls.certificate, "tls.key": tls.key, "ca.crt": tls.authority}.items():
        (directory / name).symlink_to(file)
    return directory


@pytest.mark.parametrize("name", ["client", SHOP])
async def test_secret_of_cert_manager_with_only_client_auth_serves(tmp_path, name):
    authority, timeouts = Authority(tmp_path / "tls"), Timeouts(**TIMEOUTS)
    secret = as_secret(authority.issue("app", name, for_servers=False), tmp_path / "secret")
    with held_ports(1) as [port], trio.fail_after(60):
        members = {"n1": f"127.0.0.1:{port}"}
        config = Config(
            node_id="n1",
            cluster_id="store",
            members=members,
            data_directory=tmp_path / "n1",
            tls=TLS.from_directory(as_secret(authority.issue("n1"), tmp_path / "member")),
            max_clients=10,
            timeouts=timeouts,
            limits=limits_with(),
        )
        async with open_store(config), connect_store(members, tls=secret, timeouts=timeouts) as store:
            assert await store.add("visits") == 1


def test_own_file_names_come_before_those_of_cert_manager(tmp_path):
    for name in "tls.crt", "certificate.pem":
        (tmp_path / name).touch()
    assert TLS.from_directory(tmp_path).key == tmp_path / "key.pem"


@pytest.mark.parametrize("flaw", [{"for_clients": False}, {"days": (-2, -1)}])
async def test_program_is_told_that_members_would_refuse_its_certificate(tmp_path, flaw):
    with held_ports(1) as [port]:
        tls = Authority(tmp_path).issue("client", **flaw)
        with pytest.raises(ConfigurationError, match=r"be valid now, for clients$"):
            async with connect_store([f"127.0.0.1:{port}"], tls=tls):
                pass
