"""Votes on the last reply of a long thread.  Their defaultdict becomes a dict, while one count is back at zero."""

from collections import defaultdict
from dataclasses import dataclass, field

import trio_raft

DEPTH = 20


@dataclass
class Post:
    votes: defaultdict[str, int] | None = None
    replies: list["Post"] = field(default_factory=list)


def last_reply(post):
    while post.replies:
        post = post.replies[-1]
    return post


class Forum(trio_raft.Replicated):
    threads: dict[str, Post] = {}

    @trio_raft.command
    def start(self, title: str) -> None:
        post = Post(defaultdict(int))
        for _ in range(DEPTH):
            post = Post(replies=[post])
        self.threads[title] = post

    @trio_raft.command
    def vote(self, title: str, user: str, points: int) -> int:
        votes = last_reply(self.threads[title]).votes
        votes[user] += points
        return votes[user]


@dataclass
class NewPost:
    votes: dict[str, int] | None = None
    replies: list["NewPost"] = field(default_factory=list)


class NewForum(trio_raft.Replicated):
    threads: dict[str, NewPost] = {}

    @trio_raft.command
    def start(self, title: str) -> None:
        post = NewPost({})
        for _ in range(DEPTH):
            post = NewPost(replies=[post])
        self.threads[title] = post

    @trio_raft.command
    def vote(self, title: str, user: str, points: int) -> int:
        votes = last_reply(self.threads[title]).votes
        votes[user] = votes.get(user, 0) + points
        return votes[user]


MACHINE = Forum
NEXT = NewForum


def use():
    yield Forum.start("tabs")
    for user, points in [("ada", 1), ("bob", 1), ("ada", -1)]:
        yield Forum.vote("tabs", user, points)


def use_next():
    yield NewForum.vote("tabs", "bob", 2)
