"""A feed that tells a cache which keys to drop, and also sees the commands that were rejected."""

import trio_raft


class Pages(trio_raft.Replicated):
    pages: dict[str, tuple[int, str]] = {}

    @trio_raft.command
    def save(self, path: str, text: str, revision: int = 0) -> int:
        if self.pages.get(path, (0, ""))[0] != revision:
            raise trio_raft.Rejected("somebody else has saved the page")
        self.pages[path] = (revision + 1, text)
        return revision + 1

    @trio_raft.command
    def rename(self, old: str, new: str) -> None:
        self.pages[new] = self.pages.pop(old)

    @trio_raft.query
    def site(self) -> dict[str, tuple[int, str]]:
        return self.pages


MACHINE = Pages


def follow(change):
    match change.command:
        case Pages.save(path=path):
            return [path]
        case Pages.rename(old, new):
            return [old, new]


def use():
    revision = yield Pages.save("/", "Hello")
    yield Pages.save("/news", "None yet")
    yield Pages.save("/", "Welcome", revision)
    yield Pages.save("/", "Hi", revision)
    yield Pages.site()
    yield Pages.rename("/news", "/blog")
    yield Pages.rename("/news", "/old")
    yield Pages.site()
