"""The store's replicated state, and its snapshots.

A snapshot is a stream of msgpack arrays ``[kind, name, items]``.  A section may have several.  Later formats extend
format 2 by new sections, and by fields with defaults at the end of an item.

House rule: ``capture`` runs on the event loop, so it makes only shallow copies, each in one call.  Items never change.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, groupby, starmap
from operator import attrgetter
from typing import Any

import attrs
import msgpack

from trio_raft import SavedState
from trio_raft.store._format.commands_v1 import STAMP
from trio_raft.store._format.records import revision_after, revision_of
from trio_raft.store._format.schedules import schedule_in
from trio_raft.store._machine.history import KeyHistory
from trio_raft.store._machine.jobs import JobState
from trio_raft.store._machine.keys import Keys
from trio_raft.store._machine.leases import TAKE, Leases, LeaseState
from trio_raft.store._machine.numbered_leases import NumberedLease, NumberedLeases
from trio_raft.store._machine.schedules import Schedules

DEFAULT_QUOTA = 512 << 20

OWNER_BYTES, JOB_BYTES = 160, 110
"""What a key with a ttl or a lease, and a job, count beyond ``ITEM_BYTES`` in format 2."""

MOST_URLS = 256
"""The machine does not know who is a member.  One whose URL is displaced must announce it again."""

CHUNK_ITEMS, CHUNK_BYTES = 64, 1 << 20
"""A chunk of a snapshot ends at either.  No other thread runs while one is copied or unpacked."""

OWN = "own machine"
"""The section of the program's own machine, which comes first: its ``state_version``, and then its bytes."""

NOT_A_STORE = (
    "this is not the data of a store. The directory of another machine cannot become one: open it with open_node, and "
    "propose its contents to a new store"
)

_FIELDS_OF_LEASE = attrgetter(*attrs.fields_dict(LeaseState))
_FIELDS_IN_FORMAT_2 = attrgetter(*[*attrs.fields_dict(LeaseState)][:14])
_FIELDS_IN_FORMAT_1 = 10

_Section = tuple[str, str, Iterable[Any]]


class State:
    """See the top of this module."""

    def __init__(self, notify: Callable[[Hashable], None]) -> None:
        self.format = 1
        """A store keeps its format until all members know the next, so that they can read each other's snapshots."""
        self.keys, self.history, self.leases = Keys(), KeyHistory(bytes(STAMP.size)), Leases(notify, self.new_token)
        self.jobs = self.leases.jobs
        self.numbered = NumberedLeases()
        self.schedules = Schedules(self.keys, self.leases, notify)
        self.urls: dict[str, str] = {}
        """By member, in the order of their announcements."""
        self.quota = DEFAULT_QUOTA
        self.refused: tuple[int, float] | None = None
        """The bytes and the log time of the last write that the quota refused.  Only the figures depend on it."""
        self._tokens = 0
        """Fencing tokens and ids of jobs so far."""
        self.watched_lengths: set[int] = set()
        """Of the prefixes watched here since all watches were woken.  Not replicated: it says what to notify."""

    @property
    def size(self) -> int:
        """Bytes, as the quota counts them."""
        return self.keys.size + self.jobs.size + self.overhead(len(self.keys.owners), len(self.jobs))

    def overhead(self, owned_keys: int, jobs: int) -> int:
        return 0 if self.format == 1 else owned_keys * OWNER_BYTES + jobs * JOB_BYTES

    def upgrade(self) -> None:
        """Change to format 2.  The quota grows by as much as the size, so that the store has the same room left."""
        size, self.format, self.refused = self.size, 2, None
        term, count = STAMP.unpack(self.history.revision)
        self.keys.begin_tails(STAMP.pack(term, count + 1))
        self.quota = min(self.quota + self.size - size, (1 << 63) - 1)

    def announce(self, member: str, url: str) -> None:
        self.urls.pop(member, None)
        if url:
            self.urls[member] = url
        if len(self.urls) > MOST_URLS:
            del self.urls[next(iter(self.urls))]

    def new_token(self) -> bytes:
        # After a recovery the term is higher than ever, so no stamp comes again.
        self._tokens += 1
        return STAMP.pack(self.leases.term, self._tokens)

    def next_revision(self) -> bytes:
        if self.format > 2:
            return revision_after(self.history.revision, self.leases.term)
        return STAMP.pack(self.leases.term, STAMP.unpack(self.history.revision)[1] + 1)

    # ------------------------------------------------------------------------------------ snapshots

    def capture(self) -> dict[str, Collection[Any]]:
        """The sections of formats 2 and 3."""
        keys, leases = self.keys, self.leases
        return {
            "store": [(self.quota, self._tokens, leases.granted, keys.time, self.history.floor, keys.tails_from)],
            "keys": keys.records.copy(),
            "owners": keys.owners.copy(),
            "ended leases": list(keys.ended_leases),
            "history": self.history.changes(),
            "jobs": self.jobs.capture(),
            "leases": list(map(_FIELDS_OF_LEASE if self.format > 2 else _FIELDS_IN_FORMAT_2, leases.by_id.values())),
            **self.numbered.capture(),
            "urls": list(self.urls.items()),
            **({"schedules": list(self.schedules.by_name.values())} if self.format > 2 else {}),
        }

    def snapshot(self) -> Iterator[bytes]:
        captured = self.capture()
        if self.format > 1 and self.refused is not None:
            captured["refused"] = [self.refused]
        if self.format > 2:
            captured["time"] = [self.leases.time]  # Only queries need it, until the next entry.
        return _packed(_in_format_1(captured) if self.format == 1 else _in_format_2(captured))

    def restore(self, version: int, chunks: Iterable[Any]) -> None:
        """Fill a new state."""
        self.format, self.leases.has_format_3 = version, version > 2
        for (kind, name), section in groupby(chunks, key=lambda chunk: chunk[:2]):
            items = chain.from_iterable(chunk[2] for chunk in section)
            if kind == OWN:
                raise ValueError(f"this store also holds the state of {name}. Open it with machine={name}()")
            if kind == "history":
                for _, changes in groupby(items, key=revision_of):
                    self.history.add([(*each, b"") if version == 1 else each for each in changes])
            elif kind == "keys":
                self.keys.restore(items)
            elif kind == "schedules":
                self.schedules.restore(map(schedule_in, items))
            else:
                for item in items:
                    self._restore_item(kind, name, item)
        for kind, name in self.leases.lines:
            if kind == TAKE:
                self.leases.schedule(name)

    def _restore_item(self, kind: str, name: str, item: Any) -> None:
        match kind:
            case "store":
                self.quota, self._tokens, self.leases.granted, self.keys.time, floor = item[:5]
                self.history = KeyHistory(floor)
                if self.format > 1:
                    self.keys.begin_tails(item[5])
            case "refused":
                self.refused = item
            case "time":
                self.leases.time = item
            case "owners":
                self.keys.own(*item)
            case "ended leases":
                self.keys.end_lease(item)
            case "jobs":
                self.jobs.add(JobState(name, 0.0, *item) if self.format == 1 else JobState(*item))
            case "leases":
                self._restore_lease(LeaseState(*item))
            case "uptime":
                self.numbered.restore_uptime(item)
            case "numbered leases":
                self.numbered.add(NumberedLease(*item))
            case "urls":
                self.urls[item[0]] = item[1]
            case _:
                raise ValueError(f"the snapshot of the store has the unknown section {kind!r}")

    def _restore_lease(self, lease: LeaseState) -> None:
        if self.format == 1 and lease.kind == TAKE and lease.grant is not None:
            job_id, value, attempt = lease.grant
            self.jobs.add(JobState(lease.name, 0.0, job_id, value, attempt - 1))
            lease.grant = job_id, b"", attempt
        self.leases.add(lease)


def _in_format_2(captured: dict[str, Any]) -> Iterator[_Section]:
    for kind, items in captured.items():
        yield kind, "", items.items() if kind in ("keys", "owners") else items


def _in_format_1(captured: dict[str, Any]) -> Iterator[_Section]:
    """There a taken job is a part of its lease, and the waiting jobs of each queue are a section."""
    jobs, leases = captured.pop("jobs"), [LeaseState(*fields) for fields in captured.pop("leases")]
    takers = {lease.grant[0]: lease for lease in leases if lease.kind == TAKE and lease.grant is not None}
    for job in starmap(JobState, jobs[len(jobs) - len(takers) :]):
        takers[job.id].grant = job.id, job.value, job.attempts + 1
    del jobs[len(jobs) - len(takers) :]
    captured["store"] = [captured["store"][0][:5]]
    captured["history"] = (change[:3] for change in captured["history"])
    yield from _in_format_2(captured)
    yield "leases", "", (_FIELDS_OF_LEASE(lease)[:_FIELDS_IN_FORMAT_1] for lease in leases)
    for queue, waiting in groupby(starmap(JobState, jobs), key=attrgetter("queue")):
        yield "jobs", queue, ((job.id, job.value, job.attempts) for job in waiting)


def _packed(sections: Iterable[_Section]) -> Iterator[bytes]:
    packer = msgpack.Packer()
    for kind, name, section in sections:
        head = packer.pack_array_header(3) + packer.pack(kind) + packer.pack(name)
        for chunk in _chunks(map(packer.pack, section)):
            yield b"".join([head, packer.pack_array_header(len(chunk)), *chunk])


def _chunks(items: Iterator[bytes]) -> Iterator[list[bytes]]:
    chunk, size = list[bytes](), 0
    for item in items:
        chunk.append(item)
        size += len(item)
        if len(chunk) == CHUNK_ITEMS or size >= CHUNK_BYTES:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk


def unpacked(saved: SavedState) -> Iterator[Any]:
    """The chunks of a snapshot.  Raises ValueError if another machine wrote it."""
    chunks, first = _all_unpacked(saved), None
    with suppress(ValueError, TypeError, msgpack.UnpackException):
        first = next(chunks, None)
    match first:
        case (kind, str(), tuple()) if kind in ("store", OWN):
            return chain([first], chunks)
        case _:
            raise ValueError(NOT_A_STORE)


def _all_unpacked(saved: SavedState) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)
    for piece in saved:
        unpacker.feed(piece)
        yield from unpacker
