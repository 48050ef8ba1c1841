"""``trio-raft serve``: run one member of a store until a signal ends it."""

import argparse
import gc
import os
import signal
from collections.abc import AsyncIterator
from contextlib import ExitStack

import trio

from trio_raft._errors import ConfigurationError, RaftError, Removed
from trio_raft._tools.console import prepare_signals
from trio_raft._tools.serve_log import logger, start_logging
from trio_raft._tools.serve_settings import KINDS, Settings, read_settings
from trio_raft.store import Store, open_store
from trio_raft.store._opening import SNAPSHOTS


def serve(options: argparse.Namespace) -> int:
    flags = {path: text for path in KINDS if (text := getattr(options, path)) is not None}
    flags |= {path: ",".join(flags[path]) for path in ("members", "join") if path in flags}
    settings = read_settings(options.config, os.environ, flags, snapshots=SNAPSHOTS)
    start_logging(settings.log_format, settings.log_level, settings.config.node_id)
    prepare_signals()
    # See "Tuning" in docs/performance.md.
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000)
    try:
        trio.run(_run, settings)
    except KeyboardInterrupt:
        pass  # A signal during the start, or a second one.
    except Removed as error:
        logger.warning("%s", error)
        return 0
    except RaftError as error:
        is_mistake = isinstance(error, ConfigurationError)
        logger.error("%s", error, exc_info=None if is_mistake else error.__cause__)
        return 2 if is_mistake else 1
    logger.info("%s stopped", settings.config.node_id)
    return 0


async def _run(settings: Settings) -> None:
    with ExitStack() as until_closed:
        # Leaving this block hands over the leadership.
        async with open_store(settings.config) as store:
            # Only now, so that a signal interrupts a long start; and to the end, so that none interrupts the handover.
            signals = until_closed.enter_context(trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT))
            await _beside_node(store, settings, signals)


async def _beside_node(store: Store, settings: Settings, signals: AsyncIterator[int]) -> None:  # noqa: ARG001
    """Tasks that run beside the node belong into this nursery.  They end before the node closes."""
    config = settings.config
    async with trio.open_nursery() as nursery:
        logger.info(
            "%s of cluster %s is serving on %s, with its data in %s",
            *(config.node_id, config.cluster_id, config.listen_address, config.data_directory),
        )
        logger.info("%s is stopping: %s", config.node_id, signal.Signals(await anext(signals)).name)
        nursery.cancel_scope.cancel()
