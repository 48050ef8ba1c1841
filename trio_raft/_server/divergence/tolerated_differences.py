"""This module alone decides which differences of two digests a deploy can explain, for members and replays alike.

Equal data may have different hashes.  The *traits* of the digests (``_values/digest_parts.py``) show where:

    at one place in an attribute                                                the check skips
    each class declares a sort of value that the other does not                 the attribute
    the values have other sorts, and the types differ by more than additions    the attribute
    the values have other sorts, and another attribute is converted             the attribute, between members
    one side hides a blank entry, and as many dicts hide by other rules         the attribute
    other dicts are ordered, or other texts and numbers are members of enums    only that order, or that enum's name

A digest of release 0.8.0 has no traits.  Then any change in its parts about types is an excuse, as in that release.

So a deploy that changes an attribute's type should change nothing else.  An attribute may also be skipped if you retype
it while its values are all ``None``, if it mixes kinds, or if its class has more than about 150 fields.  A field that
is added to a record with a ``__post_init__`` or a validator is not compared during the deploy.

If a factory makes another value than before, a killed node may refuse its replay.  If the old and new values both
contain a ``complex``, a member may be fenced even after a clean stop.

House rule: what has equal hashes is compared, whatever the types are.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import combinations
from typing import TypeVar

from trio_raft._values.digest_parts import Parts, Topic, place_of, prefix_of, retyped_attributes, totals

K = TypeVar("K")

_Place = tuple[bytes, bytes]
"""A location in the state: an attribute's short hash (its prefix), and the hash of a position inside the attribute."""

_Traits = dict[_Place, set[bytes]]


def comparable_groups(states: Mapping[K, Parts], *, may_skip: bool = True) -> list[dict[K, Parts]]:
    """Group the digests that can be compared, leaving out attributes whose differences a deploy can explain.

    All are in one group, unless leaving out an attribute would hide an unexplained difference.
    """
    data = dict(zip(states, comparable_parts(states.values()), strict=True))
    if len({*totals(data).values()}) <= 1:
        return [data]
    pairs = list(combinations(states, 2))
    differing = {(one, other): _differing(data[one], data[other]) for one, other in pairs}
    excused = {(one, other): _excused(states[one], states[other], is_replay=False) for one, other in pairs}
    skipped = {prefix for pair in pairs for prefix in differing[pair] & excused[pair]}
    apart = {(one, other) for one, other in pairs if _retyped_without_traits(states[one], states[other])}
    if may_skip and not apart and all(differing[pair] & skipped <= excused[pair] for pair in pairs):
        return [{owner: _without(parts, skipped) for owner, parts in data.items()}]
    apart |= {pair for pair in pairs if excused[pair] & skipped}
    groups: list[dict[K, Parts]] = [{} for _ in states]
    for owner, parts in data.items():
        group = next(each for each in groups if not any((member, owner) in apart for member in each))
        group[owner] = parts
    return [each for each in groups if each]


def skipped_attributes(other: Parts, own: Parts, *, is_replay: bool) -> set[str]:
    """The names of the attributes whose hashes differ in a way that a deploy explains.  Only ``own`` has names."""
    skipped = _differing(*comparable_parts([other, own]))
    if skipped:
        skipped &= _excused(other, own, is_replay=is_replay) | {*map(prefix_of, _retyped_without_traits(other, own))}
    return {name for name in {part.attribute for part in own.values()} if prefix_of(name) in skipped}


def log_skipped(check: str, owner: str, attributes: Iterable[str]) -> None:
    for name in sorted(attributes):
        logging.getLogger("trio_raft").warning(
            "%s skips %s.%s, because a changed type or defaultdict can explain why its hash differs. If the deploy has "
            "also changed a command that writes it, check its data yourself",
            check,
            owner,
            name,
        )


def comparable_parts(states: Collection[Parts], *, without: Iterable[str] = ()) -> list[Parts]:
    """Reduce each digest in ``states`` to the partial hashes that can be compared with the others'.

    Leaves out traits (facts about how data is held), types that differ, parts whose scopes differ, and the attributes
    in ``without``.
    """
    types = {(key, part.hash) for parts in states for key, part in parts.items() if part.is_of_type}
    variants = Counter(key for key, _ in types)
    scopes = [_traits_in(each, Topic.SCOPE) for each in states]
    unlike = {place for one, other in combinations(scopes, 2) for place in _unlike(one, other)}
    skipped = {*map(prefix_of, without)}
    return [
        {
            key: part
            for key, part in _without(parts, skipped).items()
            if not (part.is_trait or variants[key] > 1 or (unlike and (key[:2], place_of(key)) in unlike))
        }
        for parts in states
    ]


def _excused(one: Parts, other: Parts, *, is_replay: bool) -> set[bytes]:
    """The attributes, as key prefixes, in which a change of code can give equal data different hashes."""

    def both(topic: Topic) -> tuple[_Traits, _Traits]:
        return _traits_in(one, topic), _traits_in(other, topic)

    before, after = both(Topic.DECLARED)
    retyped = {each for each in _unlike(before, after) if before[each] - after[each] and after[each] - before[each]}
    reshaped = _prefixes(before.keys() - after.keys()) & _prefixes(after.keys() - before.keys())
    with_other_sorts = _prefixes(_unlike(*both(Topic.HELD)))
    converted = _prefixes(retyped) | (reshaped & with_other_sorts)
    if converted and not is_replay:  # An attribute of any type may hold the same objects.
        converted |= with_other_sorts
    hidden = {place for each in both(Topic.HIDDEN) for place in each}
    # Among mixed dicts, a lost one changes the pattern too.
    hiding = _prefixes(_unlike(*both(Topic.HIDING)) & hidden) - _prefixes(_unlike(*both(Topic.COUNT)))
    if not is_replay:  # A factory that makes another value may change the past.
        hiding |= _prefixes(_unlike(*both(Topic.SAMPLE))) & _prefixes(hidden)
    return converted | hiding


def _retyped_without_traits(one: Parts, other: Parts) -> set[str]:
    have_traits = all(any(part.is_trait for part in each.values()) for each in (one, other))
    return set() if have_traits else retyped_attributes(one, other)


def _differing(one: Parts, other: Parts) -> set[bytes]:
    """The attributes, as key prefixes, whose data differs between two digests."""
    changed = [key for key in one.keys() & other.keys() if one[key].hash != other[key].hash]
    lacking = [key for key in one.keys() ^ other.keys() if not (one.get(key) or other[key]).is_optional]
    return {key[:2] for key in changed + lacking}


def _traits_in(parts: Parts, topic: Topic) -> _Traits:
    found: _Traits = defaultdict(set)
    for key, part in parts.items():
        if part.is_trait and part.hash[0] == topic:
            found[key[:2], part.hash[1:]].add(key)
    return found


def _unlike(one: _Traits, other: _Traits) -> set[_Place]:
    return {place for place in one.keys() & other.keys() if one[place] != other[place]}


def _prefixes(places: Iterable[_Place]) -> set[bytes]:
    return {prefix for prefix, _ in places}


def _without(parts: Parts, prefixes: set[bytes]) -> Parts:
    return {key: part for key, part in parts.items() if key[:2] not in prefixes}
