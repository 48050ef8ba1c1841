"""The oracle is a plain object of each version.  Both get every acknowledged call, each with its own types."""

import sys
import types
from contextlib import contextmanager

import attrs

import trio_raft
from tests.deploys.model import SPARE
from tests.deploys.source import NEW, OLD
from tests.deploys.values import describe, text_of


@contextmanager
def loaded(case):
    """The module of each version."""
    programs = {version: types.ModuleType(f"{version}_application") for version in case.sources}
    try:
        for version, module in programs.items():
            sys.modules[module.__name__] = module
            exec(case.sources[version], vars(module))
        yield programs
    finally:
        for module in programs.values():
            sys.modules.pop(module.__name__, None)


def is_database(program):
    return issubclass(program.App, trio_raft.ReplicatedSQLite)


def new_machine(program, path):
    return program.App(path) if is_database(program) else program.App()


def state_of(machine):
    if isinstance(machine, trio_raft.ReplicatedSQLite):
        return machine.tables()
    return {name: getattr(machine, name) for name in type(machine).__annotations__}


class Oracle:
    def __init__(self, case, programs):
        self._case = case
        self._programs = programs
        self.plain = {version: new_machine(program, ":memory:") for version, program in programs.items()}
        self.valid = {OLD, NEW}
        """The versions whose plain object has the state that the members must have."""
        self.are_equal = True
        """Have both always held equal values, even without a conversion?"""
        self.awaits_switch = programs[NEW].App.state_version > programs[OLD].App.state_version
        if self.awaits_switch:
            self._set_version(1)
        self._compare({OLD})

    @property
    def agree(self):
        """Has each call had the same effect in both versions, but for conversions?"""
        return len(self.valid) == 2

    def call(self, version, name, number):
        return self._programs[version].calls[name](self.plain[version], number)

    def apply(self, name, number, involved):
        """``involved``: the versions of the caller and of the members.  Returns each version's result, as text."""
        results = {}
        for version, machine in self.plain.items():
            call = self.call(version, name, number)
            results[version] = text_of(getattr(machine, type(call).__name__)(**vars(call)))
        self._compare(involved)
        return results

    def switch(self):
        self.awaits_switch = False
        self._set_version(2)
        self.plain[NEW].switch_version(self.plain[NEW].entry)
        self.valid &= {NEW}
        self.are_equal = False

    def view(self, state, *, is_exact=False, **options):
        """A text for each attribute.  Unless it is exact, it hides the deploy's conversions."""
        return {
            name: describe(each, is_loose=not is_exact and name in self._case.converted, **options)
            for name, each in state.items()
            if not name.startswith(SPARE) and name not in options.get("without", ())
        }

    def shared_view(self, state):
        """Of the attributes and fields that both versions have."""
        return self.view(state, without=self._case.unshared)

    def _set_version(self, version):
        self.plain[NEW].entry = attrs.evolve(self.plain[NEW].entry, version=version)

    def _compare(self, involved):
        old, new = map(state_of, self.plain.values())
        if self.view(old, is_exact=True) != self.view(new, is_exact=True):
            self.are_equal = False
        if not self.agree or self.view(old) != self.view(new):
            self.valid &= involved if len(involved) == 1 else set()
