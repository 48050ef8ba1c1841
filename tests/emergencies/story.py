"""What has happened in one run: its steps in words, which a failure prints, and its orders."""

import itertools
from collections import Counter

from tests.emergencies.orders import Orders


class Story:
    def __init__(self, directory):
        self.orders = Orders()
        self.counts = Counter()
        self._directory = directory
        self._lines = []
        self._numbers = itertools.count(1)

    def __str__(self):
        return "\n".join(self._lines).replace(f"{self._directory}/", "")

    def note(self, line, *, count=""):
        self._lines.append(line)
        if count:
            self.counts[count] += 1

    def new_path(self, stem):
        return self._directory / f"{stem}-{next(self._numbers)}"
