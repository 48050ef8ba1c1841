"""The bytes of a snapshot in the second format, and the digest of its state.  Both must stay as they are."""

import dataclasses
import datetime
import enum
import json
from collections import Counter, defaultdict, deque
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import trio_raft
from trio_raft._classes.snapshots import to_the_end
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import packed, parts_of

GOLDEN = Path(__file__).parent.parent / "golden" / "replicated_2.json"


class Mood(enum.Enum):
    CALM = "calm"


@dataclasses.dataclass(eq=False)
class Post:
    text: str
    parent: "Post | None" = None
    replies: "list[Post]" = dataclasses.field(default_factory=list)


@dataclasses.dataclass(eq=False)
class Poll(Post):
    votes: Counter[Mood] = dataclasses.field(default_factory=Counter)


class Forum(trio_raft.Replicated):
    posts: dict[tuple[int, int], Post] = {}
    recent: deque[Post] = deque(maxlen=2)
    fees: defaultdict[str, list[Decimal]] = defaultdict(list)
    other: object = None


def filled():
    forum = Forum()
    first = forum.posts[1, 0] = Post("long " * 60)
    first.replies.append(Poll("well?", first, votes=Counter({Mood.CALM: 2})))
    forum.recent += first, first.replies[0]
    forum.fees["ada"] += Decimal("1.50"), 0
    forum.other = [2**70, frozenset({1}), datetime.datetime(2030, 1, 2, tzinfo=ZoneInfo("UTC")), b"\0", 0.5]
    return forum


def written(forum):
    host_of(forum).set_format(2)
    parts, _ = to_the_end(parts_of(host_of(forum).capture_for_digest()))
    return {"snapshot": b"".join(forum.snapshot()).hex(), "digest": packed(parts).hex()}


def test_the_same_bytes_are_written():
    assert written(filled()) == json.loads(GOLDEN.read_text())


def test_the_stored_bytes_are_read():
    forum = Forum()
    forum.restore(trio_raft.SavedState(1, 1, 1, iter([bytes.fromhex(json.loads(GOLDEN.read_text())["snapshot"])])))
    assert repr(vars(forum)) == repr(vars(filled()))
    assert forum.recent[1].parent is forum.posts[1, 0]
