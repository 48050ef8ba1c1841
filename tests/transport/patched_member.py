"""``trio-raft serve`` and a client, in a process whose ``ssl`` is patched.

Arguments: the steps, separated by commas; the address that the client dials; the directory of the client's certificate;
the arguments of ``trio-raft``.  SIGUSR1 injects truststore.
"""

import importlib
import os
import signal
import sys
import threading
import warnings
from contextlib import suppress

steps, address, directory, *arguments = sys.argv[1:]

for step in steps.split(","):
    if step == "gevent":
        # gevent warns if truststore came first, as it does with pip-system-certs.
        warnings.filterwarnings("ignore", "Monkey-patching ssl after")
        importlib.import_module("gevent.monkey").patch_ssl()
    elif step == "import":
        importlib.import_module("trio_raft._transport.tls")
    else:
        importlib.import_module(step).inject_into_ssl()

import trio  # noqa: E402

import trio_raft  # noqa: E402
from trio_raft.__main__ import main  # noqa: E402
from trio_raft._transport import credentials  # noqa: E402


class Counter(trio_raft.Replicated):
    @trio_raft.command
    def add(self) -> None:
        pass


async def keep_dialling():
    tls = trio_raft.TLS.from_directory(directory)
    async with trio_raft.open_client({"n2": address}, "demo", Counter, tls=tls) as client:
        while True:
            with suppress(trio_raft.RaftError):
                await client.propose(Counter.add())
            await trio.sleep(0.05)


def inject(*_):
    importlib.import_module("truststore").inject_into_ssl()
    os.write(1, b"injected\n")


credentials.POLL_SECONDS = 0.1
signal.signal(signal.SIGUSR1, inject)
threading.Thread(target=trio.run, args=[keep_dialling], daemon=True).start()
sys.exit(main(arguments))
