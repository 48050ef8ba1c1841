"""What scrapes of ``/metrics`` cost the writers."""

import statistics

import trio

from .children import BenchmarkFailed, progress
from .systems import EXTRA_SECONDS, Cluster
from .tables import Row, medians
from .writes import measure_load


async def compare_monitored(
    cluster: Cluster, leader: str, rounds: int, seconds: float, *, callers: int, command_bytes: int
) -> list[Row]:
    """Measure pairs of turns of so many seconds. In one of each pair, every node is scraped once.

    Returns a row of medians without scrapes, and one with them.
    """
    ports = [(await server.ask(do="monitor", within=EXTRA_SECONDS))["port"] for server in cluster.servers.values()]
    failed: list[int] = []
    measured: list[Row] = []
    ratios: list[float] = []

    async def scrape_later(port: int, delay: float) -> None:
        await trio.sleep(delay)
        if b"trio_raft_commit_seconds_bucket" not in await scrape(port):
            failed.append(port)

    async def turn(*, scraped: bool) -> Row:
        async with trio.open_nursery() as nursery:
            for number, port in enumerate(ports if scraped else (), start=1):
                nursery.start_soon(scrape_later, port, seconds * number / (len(ports) + 1))
            figures = await measure_load(cluster, leader, callers=callers, seconds=seconds, command_bytes=command_bytes)
        if failed:
            raise BenchmarkFailed(f"port {failed[0]} gave no metrics")
        return {"scraped": "yes" if scraped else "no", "callers": callers, **figures}

    for number in range(rounds):
        # The order alternates, so that a drift of the machine favours neither.
        pair = {scraped: await turn(scraped=scraped) for scraped in (number % 2 == 1, number % 2 == 0)}
        without, with_scrapes = (float(pair[scraped]["writes_per_second"] or 0) for scraped in (False, True))
        ratios.append(with_scrapes / without)
        measured += [{**pair[False], "ratio": 1.0}, {**pair[True], "ratio": ratios[-1]}]
        progress(f"{callers} callers: {without:,.0f} writes/s, and {with_scrapes:,.0f} with scrapes")
    rows, (low, _, high) = medians(measured, ("callers", "scraped")), statistics.quantiles(ratios)
    rows[1]["ratio_quartiles"] = f"{low:.3f}–{high:.3f}"
    return rows


async def scrape(port: int) -> bytes:
    """The response. A bare request, so that the scraper takes little of the machine."""
    response = b""
    with trio.move_on_after(EXTRA_SECONDS):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
            async for chunk in stream:
                response += chunk
    return response
