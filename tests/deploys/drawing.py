"""Draws a deploy from a seed: first its changes, then a program that they suit, then the operator's steps."""

import itertools
import random
from contextlib import suppress

from tests.deploys import model
from tests.deploys.changes import CHANGES, WRONG, Inapplicable, marks_of
from tests.deploys.model import NOVEL, PARAMETER, RESULT, STATE, Deploy, Mark, Slot, Step, Type
from tests.deploys.source import NEW, OLD, versions_of

MEMBERS = ("n1", "n2", "n3")
CLIENT = "client"
"""It keeps the old class."""

IN_CALLS = [(PARAMETER,), (PARAMETER,), (PARAMETER, RESULT), (RESULT,)]
IN_STATE = [*[(STATE,)] * 7, (STATE, PARAMETER), (STATE, PARAMETER), (STATE, PARAMETER, RESULT)]


def draw(seed):
    return Drawing(seed).deploy()


class Drawing:
    def __init__(self, seed):
        self._random = random.Random(seed)
        self._numbers = itertools.count(1)

    def deploy(self):
        is_database = self._happens(0.12)
        places = IN_CALLS if is_database else IN_CALLS + IN_STATE
        deploy = Deploy((), is_database, (), ())
        for _ in range(self._random.choice([1, 1, 2])):
            deploy = self._with_any_change(deploy, places)
        if self._happens(0.4):
            deploy = deploy._replace(slots=(*deploy.slots, self._slot(deploy, places)))
        if self._happens(0.25):
            deploy = self._with_change(deploy, WRONG, places, reuse=0.9)
        return self._with_steps(deploy)

    def _happens(self, chance):
        return self._random.random() < chance

    # ------------------------------------------------------------------------------------ changes

    def _with_any_change(self, deploy, places):
        while True:
            [change] = self._random.choices(list(CHANGES), [each.weight for each in CHANGES.values()])
            is_reversed = self._happens(0.5 if CHANGES[change].is_reversible else 0.25)
            with suppress(Inapplicable):
                return self._with_change(deploy, change, places, is_reversed=is_reversed)

    def _with_change(self, deploy, change, places, *, is_reversed=False, reuse=0.6):
        """In one of its slots, or in a further one.  Raises Inapplicable."""
        for _ in range(400):
            is_reused = deploy.slots and self._happens(reuse)
            position = self._random.randrange(len(deploy.slots)) if is_reused else len(deploy.slots)
            slot = deploy.slots[position] if is_reused else self._slot(deploy, places)
            mark = Mark(change, self._type(self._random.choice([0, 0, 1])), next(self._numbers), is_reversed)
            with suppress(Inapplicable):
                changed = deploy._replace(slots=model.with_item(deploy.slots, position, self._marked(slot, mark)))
                versions_of(changed)
                return changed
        raise Inapplicable

    def _marked(self, slot, mark):
        apply = CHANGES[mark.change].apply
        if apply is None:
            choices = [] if slot.mark else [slot._replace(mark=mark)]
        else:
            choices = [
                slot._replace(type=slot.type.with_at(path, kind._replace(mark=mark)))
                for path, kind in slot.type.walk()
                if not kind.mark and apply(kind, mark) not in (None, kind)
            ]
        if not choices:
            raise Inapplicable
        return self._random.choice(choices)

    # ------------------------------------------------------------------------------------ types

    def _slot(self, deploy, choices):
        name = ("orders", "rooms", "tickets", "prices")[len(deploy.slots)]
        places = self._random.choice(choices)
        while True:
            slot = Slot(name, self._type(self._random.choice([0, 1, 1, 2, 2, 3])), places, self._happens(0.5))
            if model.is_supported(slot):
                return slot

    def _type(self, depth):
        choice = self._random.choice
        make = choice([self._items, self._mapping, self._record] * 3 + [self._of_several])
        kind = make(depth - 1) if depth > 0 else self._leaf()
        if self._happens(0.1):
            return kind._replace(declared=choice(["bare", "abstract", "Any", "Annotated", "NewType"]))
        return kind

    def _part(self, depth):
        return self._type(self._random.choice([0, depth, depth]))

    def _leaf(self):
        choice = self._random.choice
        if self._happens(0.1):
            return Type(choice(model.ENUMS), name=f"Size{next(self._numbers)}", names=("A", "B", "C"))
        return Type(choice(["int", "int", "int", "str", "date"] if self._happens(0.55) else list(model.LEAVES)))

    def _items(self, depth):
        return Type(self._random.choice(["list", "list", *model.SEQUENCES, *model.SETS]), (self._part(depth),))

    def _mapping(self, depth):
        kind = self._random.choice(["dict", "dict", "defaultdict", *model.MAPPINGS])
        key = Type("str") if self._happens(0.7) else self._part(depth)
        value = Type("int") if kind == "Counter" else self._part(depth)
        return Type(kind, (key, value), declared="base" if self._happens(0.35) else "exactly")

    def _record(self, depth):
        kind = self._random.choice(["dataclass", "dataclass", "dataclass", *model.RECORDS])
        parts = tuple(self._part(depth) for _ in range(self._random.randint(1, 3)))
        names = tuple(f"field{next(self._numbers)}" for _ in parts)
        has_code = kind in model.WITH_CONSTRUCTORS and self._happens(0.3)
        style = self._random.choice(["doubles", "appends", "shares"]) if has_code else ""
        return Type(kind, parts, f"Record{next(self._numbers)}", names, style=style, has_defaults=self._happens(0.5))

    def _of_several(self, depth):
        kind = self._random.choice(["optional", "union", "pair"])
        return Type(kind, tuple(self._part(depth) for _ in range(1 if kind == "optional" else 2)))

    # ------------------------------------------------------------------------------------ steps

    def _with_steps(self, deploy):
        return deploy._replace(lone_steps=tuple(self._lone(deploy)), rolling_steps=tuple(self._rolling(deploy)))

    def _lone(self, deploy):
        yield from self._first_writes(deploy, ["n1"])
        for version in NEW, OLD:
            yield Step("restart", ("n1", version, self._random.choice(["close", "kill"])))
            yield from self._puts(deploy, "n1")
            yield from self._writes(deploy, ["n1", CLIENT], novelty=0.1)

    def _rolling(self, deploy):
        order = self._random.sample(MEMBERS, 3)
        moves = [(name, NEW) for name in order]
        turn = self._random.randint(1, 3)
        returning = self._random.choice(order[:turn])
        moves[turn:turn] = [(returning, OLD), (returning, NEW)] if turn < 3 else [(returning, OLD)]
        yield from self._first_writes(deploy, MEMBERS)
        for name, version in moves:
            others = [each for each in MEMBERS if each != name]
            missed = [self._write(deploy, others[0], novelty=0.1).arguments] if self._happens(0.2) else []
            yield Step("restart", (name, version, self._random.choice(["close", "kill"]), *missed))
            if self._happens(0.5):
                yield Step("lead", (name,))
            yield from self._puts(deploy, name)
            yield from self._writes(deploy, [name, self._random.choice([*others, *others, CLIENT])], novelty=0.04)

    def _first_writes(self, deploy, members):
        for slot in deploy.slots:
            for number in self._random.sample(range(5), 2):
                yield Step("write", (self._random.choice(members), "put", slot.name, number))
        if self._happens(0.3):
            yield Step("snapshot")
        yield from self._writes(deploy, self._random.choices(members, k=2), novelty=0.1)

    def _puts(self, deploy, caller):
        changed = [slot for slot in deploy.slots if marks_of(slot)]
        return [Step("write", (caller, "put", slot.name, self._random.randrange(1, 5))) for slot in changed]

    def _writes(self, deploy, callers, *, novelty):
        return [self._write(deploy, caller, novelty=novelty) for caller in callers]

    def _write(self, deploy, caller, *, novelty):
        verb = self._random.choice(["put", "put", "edit", "drop"])
        number = NOVEL if self._happens(novelty) else self._random.randrange(5)
        return Step("write", (caller, verb, self._random.choice(deploy.slots).name, number))
