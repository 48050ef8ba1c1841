"""``connect_store`` reads the shell's variables, and takes the shell's directory of certificates."""

import os
from pathlib import Path

import anyio
import pytest

from tests.store.styles import ASYNCIO, PATIENCE, PLAIN, TRIO
from tests.support.ports import held_ports
from trio_raft import TLS, Config, ConfigurationError, Timeouts, sync
from trio_raft.__main__ import main

pytestmark = pytest.mark.real_clock


@pytest.fixture(autouse=True)
def variables(monkeypatch):
    """Sets variables, by their names without the prefix."""
    for name in [name for name in os.environ if name.startswith("TRIO_RAFT_")]:
        monkeypatch.delenv(name)
    return lambda **texts: [monkeypatch.setenv(f"TRIO_RAFT_{name}", str(text)) for name, text in texts.items()]


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates") / "tls"
    assert main(["certificates", str(directory), "n1=127.0.0.1", "client"]) == 0
    return directory


def serve(directory, cluster_id, tls=None):
    """Yields the address of a store whose key ``name`` has the id of its cluster."""
    with held_ports() as [port]:
        config = Config(
            node_id="n1",
            cluster_id=cluster_id,
            members={"n1": (address := f"127.0.0.1:{port}")},
            data_directory=directory,
            max_clients=9,
            tls=tls,
            timeouts=Timeouts(heartbeat_timeout=0.1),
        )
        with sync.open_store(config) as store:
            store.put("name", cluster_id, timeout=PATIENCE)
            yield address


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp("plain"), "store")


@pytest.fixture(scope="module")
def secure(tmp_path_factory, certificates):
    yield from serve(tmp_path_factory.mktemp("secure"), "shop", TLS.from_directory(certificates / "n1"))


@pytest.fixture
def app(certificates):
    return certificates / "client"


@pytest.fixture(params=[TRIO, ASYNCIO, PLAIN], ids=lambda style: style.name)
def reached(request):
    """Connects with these arguments, and returns the id of the cluster that answers."""
    style = request.param

    def connect(*arguments, **keywords):
        if style is PLAIN:
            with sync.connect_store(*arguments, **keywords) as store:
                return store.get("name", timeout=PATIENCE).value

        async def ask():
            async with style.timeout(PATIENCE), style.package.connect_store(*arguments, **keywords) as store:
                return (await store.get("name")).value

        return anyio.run(ask, backend=style.name)

    return connect


def test_the_address_comes_from_a_variable(reached, variables, plain):
    with held_ports() as [unused]:
        variables(ADDRESS=f"127.0.0.1:{unused}, {plain}", CLUSTER_ID="", TLS="", INSECURE="")
        assert reached() == "store"


def test_the_cluster_and_its_certificates_come_from_variables(reached, variables, secure, app):
    variables(ADDRESS=secure, CLUSTER_ID="shop", TLS=app)
    assert reached() == "shop"


def test_arguments_win_over_variables(reached, variables, plain, secure, app, tmp_path):
    variables(ADDRESS=secure, CLUSTER_ID="other", TLS=tmp_path, INSECURE="true")
    assert reached(cluster_id="shop", tls=app) == "shop"
    variables(ADDRESS=plain)
    assert reached(cluster_id="store", insecure=True) == "store"


def test_no_variable_counts_if_members_are_given(reached, variables, plain, secure, app):
    variables(ADDRESS=secure, CLUSTER_ID="shop", TLS=app, INSECURE="maybe")
    assert reached(plain) == "store"


@pytest.mark.parametrize("form", [str, Path, TLS.from_directory])
def test_tls_may_be_a_directory(reached, secure, app, form):
    assert reached(secure, "shop", tls=form(app)) == "shop"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("ADDRESS", "127.0.0.1"),
        ("ADDRESS", "127.0.0.1:port"),
        ("ADDRESS", " , "),
        ("CLUSTER_ID", "two\nlines"),
        ("INSECURE", "maybe"),
        ("TLS", "no-such-directory"),
    ],
)
def test_a_bad_variable_is_named(reached, variables, plain, name, text):
    variables(**{"ADDRESS": plain, name: text})
    with pytest.raises(ConfigurationError, match=f"TRIO_RAFT_{name}"):
        reached()


def test_a_directory_without_certificates_is_named(reached, secure, tmp_path):
    with pytest.raises(ConfigurationError, match=tmp_path.name):
        reached(secure, "shop", tls=tmp_path)
