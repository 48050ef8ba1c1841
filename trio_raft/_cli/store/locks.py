"""``trio-raft locks`` lists the locks and their holders, and ``unlock`` takes a lock from its holders."""

import argparse
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, cast

from trio_raft._cli.runner import Failure
from trio_raft._cli.store.advice import suggested
from trio_raft._cli.store.connection import Connection, run_connected
from trio_raft._cli.store.destroying import confirm, in_steps
from trio_raft._cli.store.output import cell, counted, value_cell, write_items, write_result, write_table
from trio_raft._cli.store.values import to_json
from trio_raft.store import Conflict, Holder, LockInfo

MAX_NAMED_HOLDERS = 3
"""The most holders of a semaphore that one message names."""


def run(options: argparse.Namespace) -> int:
    return run_connected(_locks if options.verb == "locks" else _unlock, options)


def named(holders: Sequence[Holder]) -> str:
    """Describe a lock's first few holders and their tokens, for use in a message."""
    first = [f"{who(holder.value)} with the token {holder.token}" for holder in holders[:MAX_NAMED_HOLDERS]]
    return ", ".join(first) + (
        f" and {len(holders) - MAX_NAMED_HOLDERS} more" if len(holders) > MAX_NAMED_HOLDERS else ""
    )


async def _locks(connection: Connection, options: argparse.Namespace) -> None:
    pages = connection.pages(connection.store.list_locks, options.prefix)
    if options.json:
        await write_items(pages, _plain)
    else:
        await write_table(pages, "LOCK LIMIT WAITING TOKEN HOLDER", _rows)


async def _unlock(connection: Connection, options: argparse.Namespace) -> None:
    store, name = connection.store, options.name
    with connection.reading():
        holders = await store.holders(name)
    if options.token is not None:
        await store.end_lock(name, options.token)
        ended = [next((each for each in holders if each.token == options.token), Holder(options.token, None))]
    elif holders:
        await confirm(options, f"take the lock {cell(name)}{connection.where} from {named(holders)}")
        ended = await _end_all(connection, name, holders)
    else:
        advice = f"To see those that are held: {suggested('locks', connection.namespace)}"
        raise Failure("NotFound", f"nobody holds the lock {name!r}{connection.where}. {advice}")
    fields = {"name": name, "ended": [*map(_plain_holder, ended)]}
    write_result(options, fields, f"took the lock {cell(name)} from {named(ended)}")


async def _end_all(connection: Connection, name: str, holders: Sequence[Holder]) -> list[Holder]:
    """Take the lock from each of ``holders``, and return those that still had it.

    Holders are identified by token, so whoever has acquired the lock since the user was asked keeps it.
    """
    ended: list[Holder] = []
    with in_steps(lambda _: f"the lock was taken from at least {counted(len(ended), 'holder')}" if ended else ""):
        for holder in holders:
            with suppress(Conflict):
                await connection.store.end_lock(name, holder.token)
                ended.append(holder)
    if not ended:
        raise Conflict(f"the lock {name!r} was released meanwhile, so nothing was changed")
    return ended


def who(value: Any) -> str:
    """Describe a holder, as in "process 12 on host1", from the value that it published with its lock or job."""
    match cast("object", value):
        case {"host": str(host), "pid": int(pid)} if len(value) == 2:
            return f"process {pid} on {value_cell(host)}"
        case None:
            return "an unnamed holder"
        case _:
            return value_cell(value)


def _rows(lock: LockInfo) -> list[list[str]]:
    return [[cell(lock.name), str(lock.limit), str(lock.waiting), each.token, who(each.value)] for each in lock.holders]


def _plain(lock: LockInfo) -> dict[str, object]:
    holders = [*map(_plain_holder, lock.holders)]
    return {"name": lock.name, "limit": lock.limit, "waiting": lock.waiting, "holders": holders}


def _plain_holder(holder: Holder) -> dict[str, object]:
    return {"token": holder.token, "value": to_json(holder.value)}
