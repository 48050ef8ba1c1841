"""Articles that get slugs at the switch to the second version, in a class that keeps its logger in a slot.

The class of the global ``STYLE`` has no hash, because its metaclass defines equality.
"""

import logging
from dataclasses import dataclass

import trio_raft


class Plugin(type):  # noqa: PLW1641
    """A plugin that was loaded again equals its earlier self."""

    def __eq__(cls, other):
        return isinstance(other, Plugin) and cls.__name__ == other.__name__


def load_style(separator):
    class Style(metaclass=Plugin):
        def slug(self, title):
            return separator.join(title.lower().split())

    return Style()


STYLE = load_style("-")


@dataclass
class Article:
    title: str


class Wiki(trio_raft.Replicated):
    articles: list[Article] = []

    @trio_raft.command
    def write(self, title: str) -> int:
        self.articles.append(Article(title))
        return len(self.articles)


@dataclass
class LinkedArticle:
    title: str
    slug: str = ""

    def __post_init__(self):
        self.slug = STYLE.slug(self.title)


class NewWiki(trio_raft.Replicated):
    __slots__ = ("log",)
    state_version = 2
    articles: list[LinkedArticle] = []

    def __init__(self):
        object.__setattr__(self, "log", logging.getLogger("wiki"))

    def switch_version(self, entry):
        self.log.info("giving slugs to %d articles", len(self.articles))
        self.articles = [LinkedArticle(article.title) for article in self.articles]

    @trio_raft.command
    def write(self, title: str) -> int:
        self.articles.append(LinkedArticle(title))
        return len(self.articles)

    @trio_raft.query
    def slugs(self) -> list[str]:
        return [article.slug for article in self.articles]


MACHINE = Wiki
NEXT = NewWiki


def use():
    for title in ("Green Tea", "Rye Bread", "Jam"):
        yield Wiki.write(title)


def use_next():
    yield NewWiki.slugs()
    yield NewWiki.write("Plum Cake")
    yield NewWiki.slugs()
