"""A queue of jobs, with a feed and a second version."""

import trio_raft


class Jobs(trio_raft.Replicated):
    jobs: dict[str, float] = {}

    @trio_raft.command
    def add(self, name: str) -> float:
        self.jobs[name] = self.entry.time
        return self.entry.time

    @trio_raft.command
    def finish(self, name: str) -> None:
        del self.jobs[name]

    @trio_raft.query
    def pending(self) -> list[str]:
        return list(self.jobs)


class NewJobs(Jobs):
    state_version = 2

    @trio_raft.query
    def count(self) -> int:
        return len(self.jobs)


MACHINE = Jobs
NEXT = NewJobs


def use():
    for name in "abcdef":
        yield Jobs.add(name)
    yield Jobs.finish("a")
    yield Jobs.finish("a")
    yield Jobs.pending()


def use_next():
    yield NewJobs.add("z")
    yield NewJobs.count()


def follow(change):
    return change.command
