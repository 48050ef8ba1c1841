"""Authors' quotas, whose default doubles in the second version, and flags that ``__getattr__`` gives by name.

One author's quota equals the old default, and a command reads one flag.
"""

from collections import defaultdict

import trio_raft


class Site(trio_raft.Replicated):
    quotas: defaultdict[str, int] = defaultdict(lambda: 100)
    flags: dict[str, bool] = {"posting": False, "comment": True}

    def __getattr__(self, name):
        if name not in self.flags:
            raise AttributeError(name)
        return self.flags[name]

    @trio_raft.command
    def set_flag(self, name: str, is_on: bool) -> None:
        self.flags[name] = is_on

    @trio_raft.command
    def grant(self, author: str, quota: int) -> None:
        self.quotas[author] = quota

    @trio_raft.command
    def post(self, author: str) -> int:
        if not self.posting:
            raise trio_raft.Rejected("publishing is off")
        self.quotas[author] -= 1
        return self.quotas[author]


class NewSite(Site):
    quotas: defaultdict[str, int] = defaultdict(lambda: 200)


MACHINE = Site
NEXT = NewSite


def use():
    yield Site.grant("ada", 100)
    yield Site.grant("bob", 5)
    yield Site.post("bob")
    yield Site.set_flag("posting", True)
    yield Site.post("bob")


def use_next():
    for author in ("ada", "bob", "eve"):
        yield NewSite.post(author)
