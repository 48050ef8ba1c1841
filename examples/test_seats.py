"""The seat reservations: the class alone, and the whole web service on three simulated servers, on virtual time."""

import httpx2
import pytest
import trio

import trio_raft
from seats import HOLD_SECONDS, Reservation, Seats, web_application
from trio_raft.testing import Cluster, StartCluster


def browser(cluster: Cluster[Seats]) -> httpx2.AsyncClient:
    """Reaches each server by its name, as in http://n1/."""
    return httpx2.AsyncClient(transport=httpx2.ASGITransport(cluster.serve_web(web_application)))


def test_only_the_holder_books() -> None:
    seats = Seats()
    seats.hold("A7", "ada", 60)
    with pytest.raises(trio_raft.Rejected, match="no hold"):
        seats.book("A7", "bob")
    assert seats.book("A7", "ada") == Reservation("ada", until=None)


async def test_hold_expires_and_booking_stays(raft_cluster: StartCluster) -> None:
    async with raft_cluster(Seats) as cluster, browser(cluster) as http:
        await cluster.wait_leader()
        first = await http.put("http://n1/seats/A7/hold?guest=ada")
        again = await http.put("http://n2/seats/A7/hold?guest=ada")
        assert (first.status_code, first.json()) == (200, again.json())
        assert (await http.put("http://n2/seats/A7/hold?guest=bob")).status_code == 409
        await http.put("http://n2/seats/A8/hold?guest=bob")
        await http.put("http://n3/seats/A8/booking?guest=bob")
        assert (await http.get("http://n1/seats")).json() == {"A7": "held", "A8": "booked"}

        # The hold runs out during a power cut.
        await cluster.crash(*cluster.ids)
        await trio.sleep(HOLD_SECONDS)
        await cluster.start()
        await cluster.wait_leader()
        assert (await http.put("http://n1/seats/A7/booking?guest=ada")).status_code == 409
        assert (await http.get("http://n3/seats")).json() == {"A8": "booked"}


async def test_two_servers_serve_and_one_does_not(raft_cluster: StartCluster) -> None:
    async with raft_cluster(Seats) as cluster, browser(cluster) as http:
        old = (await cluster.wait_leader()).node_id
        await http.put(f"http://{old}/seats/A7/hold?guest=ada")

        cluster.partition([old])
        assert (await http.put(f"http://{old}/seats/A8/hold?guest=bob")).status_code == 503
        assert (await http.get(f"http://{old}/seats")).status_code == 503
        new = (await cluster.wait_leader()).node_id
        assert (await http.put(f"http://{new}/seats/A7/booking?guest=ada")).status_code == 200

        cluster.heal()
        await trio.sleep(5)
        assert (await http.get(f"http://{old}/seats")).json() == {"A7": "booked"}


async def test_input_is_checked_and_stays_text(raft_cluster: StartCluster) -> None:
    async with raft_cluster(Seats) as cluster, browser(cluster) as http:
        await cluster.wait_leader()
        for path in ("A7/hold", "A7/hold?guest=", "A0/hold?guest=ada", "A7%0A/hold?guest=ada"):
            assert (await http.put(f"http://n1/seats/{path}")).status_code == 422
        guest = '<b>"Zoë"</b>\n'
        answer = await http.put("http://n1/seats/A7/hold", params={"guest": guest})
        assert (answer.headers["content-type"], answer.json()["guest"]) == ("application/json", guest)
