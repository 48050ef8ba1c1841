"""The store's replicated state, and its snapshots.

A snapshot is a stream of msgpack arrays ``[kind, name, items]``.  A section may span several arrays.  Later formats
extend format 2 by new sections, and by fields with defaults at the end of an item.  Both 3 and 4 add fields to jobs and
leases.  Format 3 adds the sections ``time`` and ``schedules``; format 4 adds ``namespaces``, ``blocks``,
``lock groups``, ``lines``, ``calendar``, ``run histories`` and ``told starts``.  The snapshot's ``state_version`` is
the store format.

House rule: ``capture`` runs on the event loop, so it makes only shallow copies, each in one call.  Items never change.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, groupby, starmap
from operator import attrgetter
from typing import Any, NamedTuple

import attrs
import msgpack

from trio_raft.store._format.commands_v1 import STAMP
from trio_raft.store._format.records import revision_after, revision_of
from trio_raft.store._format.rules import FIRST_RULES, StoreRules
from trio_raft.store._format.run_history import history_in
from trio_raft.store._format.schedules import schedule_in
from trio_raft.store._machine.failure_quota import Space
from trio_raft.store._machine.history import KeyChange, KeyHistory, has_erased
from trio_raft.store._machine.jobs import JOB_BYTES, Jobs, JobState
from trio_raft.store._machine.keys import OWNER_BYTES, Keys
from trio_raft.store._machine.leases import TAKE, LeaseKind, Leases, LeaseState
from trio_raft.store._machine.lock_groups import LockGroups
from trio_raft.store._machine.namespaces import Namespaces
from trio_raft.store._machine.numbered_leases import NumberedLease, NumberedLeases
from trio_raft.store._machine.schedules import Schedules
from trio_raft.store._machine.tally import Tally

DEFAULT_QUOTA = 512 << 20

MAX_QUOTA_BYTES = (1 << 63) - 1

MAX_URLS = 256
"""The most member URLs that the store keeps.  A member whose URL is evicted must announce it again.

A limit is needed because the state machine does not know who is a member.
"""

CHUNK_ITEMS = 64
CHUNK_BYTES = 1 << 20
"""A snapshot chunk ends at this size, or at ``CHUNK_ITEMS``.  No other thread runs while one is copied or unpacked."""

OWN = "own machine"
"""Names the snapshot section of the program's own state machine.  It comes first: a ``state_version``, then bytes."""

ERASED_SECTION = "erased values, which need trio_raft 0.20"
"""Names the last snapshot section while the history has changes without their values (``backups.py``).

It only stops earlier releases, which show the name of an unknown section.  Their watches could not read such a change.
"""

NOT_A_STORE = (
    "this is not the data of a store. The directory of another machine cannot become one: open it with open_node, and "
    "propose its contents to a new store"
)

_LEASE_FIELDS = ["kind._value_" if name == "kind" else name for name in attrs.fields_dict(LeaseState)]
"""The attributes of a lease that go into snapshots and digests.

A digest needs the kind as a plain integer.  ``_value_`` gives that without a call, unlike ``value``.
"""

_LEASE_IN_FORMAT_1 = attrgetter(*_LEASE_FIELDS[:10])
_LEASE_IN_FORMAT_2 = attrgetter(*_LEASE_FIELDS[:14])
_LEASE_IN_FORMAT_3 = attrgetter(*_LEASE_FIELDS[:19])
_LEASE_IN_FORMAT_4 = attrgetter(*_LEASE_FIELDS)

_CAPTURED_LEASE = {1: _LEASE_IN_FORMAT_2, 2: _LEASE_IN_FORMAT_2, 3: _LEASE_IN_FORMAT_3, 4: _LEASE_IN_FORMAT_4}


class _Section(NamedTuple):
    kind: str
    name: str
    items: Iterable[Any]


class Refusal(NamedTuple):
    """A record of a write that was refused for exceeding the quota.  Its fields are part of the snapshot format."""

    growth: int
    """The bytes that the write would have added."""
    time: float
    """The log time at which the write was refused."""


class StoreState:
    """The store's whole replicated state: keys, history, jobs, leases, schedules and namespaces."""

    def __init__(self, notify: Callable[[Hashable], None]) -> None:
        self.rules = FIRST_RULES
        """The rules of the store's present format."""
        self.tally = Tally()
        """The bytes that each namespace uses."""
        self.keys = Keys(self.tally)
        self.history = KeyHistory(floor=bytes(STAMP.size))
        self.jobs = Jobs(self.tally)
        self.leases = Leases(self.jobs, notify, self.new_token, self._space_for_job)
        self.numbered = NumberedLeases()
        self.groups = LockGroups(self.leases, notify)
        self.schedules = Schedules(self.keys, self.leases, notify, self.groups.note_due)
        self.tallies = self.tally, self.leases.tally, self.numbered.tally, self.schedules.tally
        """Each namespace's use of bytes, leases, numbered leases and schedules, in the order of ``NamespaceRow``."""
        self.namespaces = Namespaces(self.tallies, self.numbered)
        self.urls: dict[str, str] = {}
        """The URL that each member has announced for its clients, oldest announcement first."""
        self.quota = DEFAULT_QUOTA
        """The limit on the store's size, in bytes."""
        self.refused: Refusal | None = None
        """The last write refused by the quota, until it would fit.  Only the status figures depend on this."""
        self._tokens = 0
        """How many fencing tokens and job ids have been issued."""
        self.watched_lengths: set[int] = set()
        """The lengths of the key prefixes watched on this member since all watches were last woken.

        Not replicated: it only says which prefixes of a changed key to notify.
        """

    @property
    def size(self) -> int:
        """The store's size in bytes, as the quota counts it."""
        size = self.keys.size + self.jobs.size
        if self.keys.owners or self.jobs.size:
            size += self.overhead(owned_keys=len(self.keys.owners), jobs=len(self.jobs))
        return size

    def overhead(self, *, owned_keys: int, jobs: int) -> int:
        """Return the extra bytes that the quota charges for this many jobs, and keys with a ttl or lease."""
        if not self.rules.charges_overhead:
            return 0
        return owned_keys * OWNER_BYTES + jobs * JOB_BYTES

    def _space_for_job(self) -> Space:
        size = self.size + self.overhead(owned_keys=0, jobs=1)
        return Space(size, self.quota, self.jobs.count_expired())

    @property
    def format(self) -> int:
        """The number of the store's format.  It rises only once all members know the next, so all read any snapshot."""
        return self.rules.number

    def upgrade(self, to: int) -> None:
        """Change to a later format."""
        if not self.rules.has_versions:
            self._begin_format_2()
        self._set_format(to)

    def _begin_format_2(self) -> None:
        """Upgrade to format 2, which counts more bytes per item.  The quota rises too, to keep the same space free."""
        size_before = self.size
        self._set_format(2)
        self.refused = None
        term, count = STAMP.unpack(self.history.revision)
        self.keys.begin_tails(STAMP.pack(term, count + 1))
        self.quota = min(self.quota + self.size - size_before, MAX_QUOTA_BYTES)

    def _set_format(self, number: int) -> None:
        self.rules = StoreRules(number)
        self.leases.rules = self.rules
        self.numbered.rules = self.rules

    def announce(self, member: str, url: str) -> None:
        self.urls.pop(member, None)
        if url:
            self.urls[member] = url
        if len(self.urls) > MAX_URLS:
            oldest = next(iter(self.urls))
            del self.urls[oldest]

    def new_token(self) -> bytes:
        # After a recovery the term is higher than ever, so no token is issued twice.
        self._tokens += 1
        return STAMP.pack(self.leases.term, self._tokens)

    def next_revision(self) -> bytes:
        if self.rules.keeps_revisions_small:
            return revision_after(self.history.revision, self.leases.term)
        _, count = STAMP.unpack(self.history.revision)
        return STAMP.pack(self.leases.term, count + 1)

    # ------------------------------------------------------------------------------------ snapshots

    def capture(self) -> dict[str, Collection[Any]]:
        """Return a shallow copy of the state, by snapshot section.  Format 1 is captured in format 2's layout."""
        keys = self.keys
        leases = self.leases
        captured: dict[str, Collection[Any]] = {
            "store": [(self.quota, self._tokens, leases.granted, keys.time, self.history.floor, keys.tails_from)],
            "keys": keys.records.copy(),
            "owners": keys.owners.copy(),
            "ended leases": list(keys.ended_leases),
            "history": self.history.changes(),
            "jobs": self.jobs.capture(),
            "leases": list(map(_CAPTURED_LEASE[self.format], leases.by_id.values())),
            **self.numbered.capture(),
            "urls": list(self.urls.items()),
        }
        if self.rules.has_schedules:
            captured["schedules"] = list(self.schedules.by_name.values())
        if self.rules.has_namespaces:
            captured.update(self.namespaces.capture())
            captured.update(self.groups.capture())
            captured.update(self.schedules.capture())
        return captured

    def snapshot(self) -> Iterator[bytes]:
        captured = self.capture()
        last = _erased_section(captured["history"])
        if not self.rules.saves_jobs_together:
            return _packed(chain(_in_format_1(captured), last))
        if self.refused is not None:
            captured["refused"] = [self.refused]
        if self.rules.has_schedules:
            captured["time"] = [self.leases.time]  # Only queries need it, until the next entry.
        return _packed(chain(_sections(captured), last))

    def restore(self, version: int, chunks: Iterable[Any]) -> None:
        """Load a snapshot of the format ``version`` into this state, which must be new."""
        self._set_format(version)
        for kind, name, items in _joined(chunks):
            if kind == OWN:
                raise ValueError(f"this store also holds the state of {name}. Open it with machine={name}()")
            if kind == "history":
                self._restore_history(items)
            elif kind == "keys":
                self.keys.restore(items)
            elif kind == "schedules":
                self.schedules.restore(map(schedule_in, items))
            elif kind == "blocks":
                self.namespaces.blocked = frozenset(items)
            elif kind != ERASED_SECTION:
                for item in items:
                    self._restore_item(kind, name, item)
        self.leases.note_all_dues()

    def _restore_history(self, items: Iterable[Any]) -> None:
        for _, of_revision in groupby(items, key=revision_of):
            changes: list[KeyChange]
            if not self.rules.has_versions:
                changes = [(key, record, kind, b"") for key, record, kind in of_revision]
            else:
                changes = list(of_revision)
            self.history.add(changes)

    def _restore_item(self, kind: str, name: str, item: Any) -> None:
        match kind:
            case "store":
                self._restore_store(item)
            case "refused":
                self.refused = Refusal(*item)
            case "time":
                self.leases.time = item
            case "owners":
                key, owner = item
                self.keys.own(key, owner)
            case "ended leases":
                self.keys.end_lease(item)
            case "jobs":
                self._restore_job(name, item)
            case "leases":
                self._restore_lease(item)
            case "uptime":
                self.numbered.restore_uptime(item)
            case "numbered leases":
                self.numbered.add(NumberedLease(*item))
            case "urls":
                member, url = item
                self.urls[member] = url
            case _:
                self._restore_item_of_format_4(kind, item)

    def _restore_item_of_format_4(self, kind: str, item: Any) -> None:
        match kind:
            case "namespaces":
                self.namespaces.know(item)
            case "lock groups":
                self.groups.restore_group(item)
            case "lines":
                self.groups.restore_line(*item)
            case "calendar":
                self.schedules.restore_calendar(item)
            case "run histories":
                schedule, fields = item
                self.schedules.histories[schedule] = history_in(fields)
            case "told starts":
                schedule, started = item
                self.schedules.told_starts[schedule] = started
            case _:
                raise ValueError(f"the snapshot of the store has the unknown section {kind!r}")

    def _restore_store(self, item: Any) -> None:
        self.quota, self._tokens, self.leases.granted, self.keys.time, floor, *added = item
        self.history = KeyHistory(floor)
        if self.rules.has_versions:
            tails_from, *_ = added
            self.keys.begin_tails(tails_from)

    def _restore_job(self, section_name: str, item: Any) -> None:
        if not self.rules.saves_jobs_together:
            job_id, value, attempts = item
            self.jobs.add(JobState(section_name, 0.0, job_id, value, attempts))
        else:
            self.jobs.add(JobState(*item))

    def _restore_lease(self, item: Any) -> None:
        lease = _lease_in(item)
        if not self.rules.saves_jobs_together and lease.kind == TAKE and lease.grant is not None:
            job_id, value, attempt = lease.grant
            self.jobs.add(JobState(lease.name, 0.0, job_id, value, attempt - 1))
            lease.grant = job_id, b"", attempt
        self.leases.add(lease)


def _lease_in(item: Any) -> LeaseState:
    lease = LeaseState(*item)
    lease.kind = LeaseKind(lease.kind)
    return lease


# ---------------------------------------------------------------------------------------------- writing


def _sections(captured: dict[str, Any]) -> Iterator[_Section]:
    for kind, items in captured.items():
        if kind in ("keys", "owners", "run histories", "told starts"):
            yield _Section(kind, "", items.items())
        else:
            yield _Section(kind, "", items)


def _erased_section(history: Iterable[KeyChange]) -> Iterator[_Section]:
    if has_erased(history):
        yield _Section(ERASED_SECTION, "", [True])


def _in_format_1(captured: dict[str, Any]) -> Iterator[_Section]:
    """Yield the snapshot's sections in format 1: a taken job is part of its lease, and each queue is a section."""
    jobs = captured.pop("jobs")
    leases = [_lease_in(item) for item in captured.pop("leases")]
    takers = {lease.token: lease for lease in leases if lease.kind == TAKE and lease.grant is not None}
    first_taken = len(jobs) - len(takers)
    for job in starmap(JobState, jobs[first_taken:]):
        takers[job.id].grant = job.id, job.value, job.attempts + 1
    del jobs[first_taken:]
    [(*store, _tails_from)] = captured["store"]
    captured["store"] = [store]
    captured["history"] = ((key, record, kind) for key, record, kind, _ in captured["history"])
    yield from _sections(captured)
    yield _Section("leases", "", map(_LEASE_IN_FORMAT_1, leases))
    for queue, waiting in groupby(starmap(JobState, jobs), key=attrgetter("queue")):
        yield _Section("jobs", queue, ((job.id, job.value, job.attempts) for job in waiting))


def _packed(sections: Iterable[_Section]) -> Iterator[bytes]:
    packer = msgpack.Packer()
    for kind, name, items in sections:
        head = packer.pack_array_header(3) + packer.pack(kind) + packer.pack(name)
        for chunk in _chunks(map(packer.pack, items)):
            yield b"".join([head, packer.pack_array_header(len(chunk)), *chunk])


def _chunks(items: Iterator[bytes]) -> Iterator[list[bytes]]:
    chunk: list[bytes] = []
    size = 0
    for item in items:
        chunk.append(item)
        size += len(item)
        if len(chunk) == CHUNK_ITEMS or size >= CHUNK_BYTES:
            yield chunk
            chunk = []
            size = 0
    if chunk:
        yield chunk


# ---------------------------------------------------------------------------------------------- reading


def _joined(chunks: Iterable[Any]) -> Iterator[_Section]:
    """Join consecutive chunks of a snapshot into the sections that they belong to."""
    for (kind, name), parts in groupby(chunks, key=_kind_and_name):
        yield _Section(kind, name, chain.from_iterable(items for _, _, items in parts))


def _kind_and_name(chunk: Any) -> tuple[str, str]:
    kind, name, _ = chunk
    return kind, name


def unpacked(saved: Iterable[bytes]) -> Iterator[Any]:
    """Decode a snapshot's bytes into its chunks.  Raises ValueError if it is not the snapshot of a store."""
    chunks = _all_unpacked(saved)
    first = None
    with suppress(ValueError, TypeError, msgpack.UnpackException):
        first = next(chunks, None)
    match first:
        case (kind, str(), tuple()) if kind in ("store", OWN):
            return chain([first], chunks)
        case _:
            raise ValueError(NOT_A_STORE)


def _all_unpacked(saved: Iterable[bytes]) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)
    for piece in saved:
        unpacker.feed(piece)
        yield from unpacker
