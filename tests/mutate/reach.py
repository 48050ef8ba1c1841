"""Which tests reach which statements.  A file keeps that, so a later run learns only of new and changed tests.

A probe before each statement finds it out.  Under coverage.py's tracer, the simulations take several times as long.
"""

import ast
import inspect
import json
import zlib
from collections import Counter

import attrs

from tests.mutate.sources import function_of, path_of, statements_of

PROBES = "_reached_statements"
START_SECONDS = 0.03
"""What any test costs beyond its own time."""


@attrs.frozen
class Run:
    """A test's run without a fault."""

    checksum: int
    seconds: float
    reached: str
    """A digit for each statement: 1 if the test reaches it."""


class Reach:
    def __init__(self, file, paths):
        self._file = file
        stored = json.loads(zlib.decompress(file.read_bytes())) if file.exists() else {}
        if not set(paths) <= set(stored.get("paths", ())):
            stored = {"paths": paths, "statements": [], "runs": {}}
        self.paths = stored["paths"]
        self._numbers = {name: number for number, name in enumerate(stored["statements"])}
        self.runs = {test: Run(*fields) for test, fields in stored["runs"].items()}

    def save(self):
        runs = {test: attrs.astuple(run) for test, run in self.runs.items()}
        stored = {"paths": self.paths, "statements": list(self._numbers), "runs": runs}
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_bytes(zlib.compress(json.dumps(stored).encode(), 1))

    def knows(self, test):
        return test.nodeid in self.runs and self.runs[test.nodeid].checksum == checksum_of(test)

    def with_probes(self, source):
        """The source as a tree, in which each statement first sets its digit in the module's ``PROBES``."""
        tree = ast.parse(source.text)
        statements = statements_of(tree, source.path)
        numbers = {node: self._numbers.setdefault(name, len(self._numbers)) for name, node in statements.items()}
        return Probing(numbers).visit(tree)

    def no_statement(self):
        return bytearray(b"0" * len(self._numbers))

    def tests_of(self, statement, tests):
        """Those that reach it, the most promising first: cheap ones that reach rare statements of its file."""
        own = self._numbers[statement]
        in_function = [number for name, number in self._numbers.items() if function_of(name) == function_of(statement)]
        in_file = [number for name, number in self._numbers.items() if path_of(name) == path_of(statement)]
        reached = {}
        for test in tests:
            digits = self.runs[test.nodeid].reached
            # A run from before the statement was written counts if it reached the function, or else the file.
            nearest = next((numbers for numbers in ([own], in_function) if numbers[0] < len(digits)), in_file)
            if ones(digits, nearest):
                reached[test] = ones(digits, in_file)
        counts = Counter(number for numbers in reached.values() for number in numbers)
        promise = {
            test: sum(1 / counts[number] for number in numbers) / (self.runs[test.nodeid].seconds + START_SECONDS)
            for test, numbers in reached.items()
        }
        # Each further case of a test function promises less.
        cases = Counter()
        for test in sorted(promise, key=promise.get, reverse=True):
            cases[test.function] += 1
            promise[test] /= cases[test.function]
        return sorted(promise, key=promise.get, reverse=True)


class Probing(ast.NodeTransformer):
    def __init__(self, numbers):
        self._numbers = numbers

    def visit(self, node):
        self.generic_visit(node)
        if node not in self._numbers:
            return node
        [probe] = ast.parse(f"{PROBES}[{self._numbers[node]}] = {ord('1')}").body
        return [ast.increment_lineno(probe, node.lineno - 1), node]


def ones(digits, numbers):
    return [number for number in numbers if digits[number : number + 1] == "1"]


def checksum_of(test):
    return zlib.crc32(inspect.getsource(test.function).encode())
