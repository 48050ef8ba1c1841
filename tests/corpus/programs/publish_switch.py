"""A blog's settings, whose mixin has a property ``publish`` with a setter."""

import trio_raft


class Visibility:
    status: str = "draft"

    @property
    def publish(self) -> bool:
        return self.status == "public"

    @publish.setter
    def publish(self, is_on: bool) -> None:
        self.status = "public" if is_on else "draft"


class Blog(Visibility, trio_raft.Replicated):
    @trio_raft.command
    def switch(self, is_on: bool) -> str:
        self.publish = is_on
        return self.status

    @trio_raft.query
    def shown(self) -> tuple[str, bool]:
        return self.status, self.publish


MACHINE = Blog


def use():
    yield Blog.shown()
    for is_on in (True, False, True):
        yield Blog.switch(is_on)
        yield Blog.shown()
