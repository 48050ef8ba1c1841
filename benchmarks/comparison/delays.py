"""Slower disks and longer links than this machine has, for all systems alike and without root.

Two programs in ``../delays/`` do the work. Each member starts through ``launch``, which holds its syncs, and sends its
connections to other members through ``relay``. No address changes, so clients still reach each member directly.
"""

import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import attrs

from .children import BenchmarkFailed, output_of, run_child
from .machine import held_ports

SOURCES = Path(__file__).resolve().parent.parent / "delays"
BUILD_SECONDS = 60.0


@attrs.frozen(kw_only=True)
class Delays:
    """What is added to each sync of a member, and to each round trip between two members."""

    sync_ms: float = 0
    round_trip_ms: float = 0

    @property
    def least_write_ms(self) -> float:
        """A write must reach a follower's disk, and the answer must come back."""
        return self.sync_ms + self.round_trip_ms

    @asynccontextmanager
    async def launcher(self, ports: Sequence[int], directory: Path) -> AsyncIterator[list[str]]:
        """The words to put before the command of each member. The members listen on the ports.

        ``directory`` is that of a cluster. Its parent keeps the built programs for the other clusters of the run.
        """
        if not self.least_write_ms:
            yield []
            return
        launch = [await _built("launch", directory.parent), str(self.sync_ms)]
        await output_of([*launch, "--", "true"], within=BUILD_SECONDS)  # It says at once if the kernel refuses.
        async with AsyncExitStack() as running:
            routes: list[str] = []
            if self.round_trip_ms:
                relays = running.enter_context(held_ports(len(ports)))
                routes = [f"{port}:{relay}" for port, relay in zip(ports, relays, strict=True)]
                command = [await _built("relay", directory.parent), str(self.round_trip_ms), *routes]
                child = await running.enter_async_context(run_child("relay", command, directory / "relay.log"))
                await child.ask(do="listen", within=BUILD_SECONDS)
            yield [*launch, *routes, "--"]


NO_DELAYS = Delays()


async def _built(name: str, directory: Path) -> str:
    """The path of a program, which is compiled at its first use. Raises BenchmarkFailed."""
    program = directory / name
    if not program.exists():
        if shutil.which("cc") is None:
            raise BenchmarkFailed("delays need the C compiler cc: install gcc and libc6-dev")
        command = ["cc", "-O2", "-pthread", "-o", str(program), str(SOURCES / f"{name}.c")]
        await output_of(command, within=BUILD_SECONDS)
    return str(program)
