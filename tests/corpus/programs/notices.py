"""Notices for everybody and for single users.  A subscriber's two topics lie between many messages for others."""

import trio_raft


class Notices(trio_raft.Replicated):
    sent: int = 0

    @trio_raft.command
    def announce(self, text: str, users: int) -> None:
        self.publish("all", text)
        for user in range(users):
            self.publish(f"user/{user}", f"{text} for {user}")
        self.sent += users
        self.publish("all", self.sent)

    @trio_raft.query
    def count(self) -> int:
        return self.sent


MACHINE = Notices
SUBSCRIPTION = Notices.count(), "all", "user/15"


def use():
    for users in 3, 16, 100:
        yield Notices.announce("tea", users)
    yield Notices.count()
