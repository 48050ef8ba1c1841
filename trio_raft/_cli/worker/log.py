"""The worker's log: a handler on the root logger, which the user's module may filter, format, move or remove.

House rule: a doubled line is better than a lost one.  Only a plain ``StreamHandler`` counts as writing to the console.
"""

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

from trio_raft._cli.console import MAX_LINE_CHARS
from trio_raft._cli.serve.arguments import LOG_FORMATS, LOG_LEVELS
from trio_raft._cli.serve.log import line_handler

logger = logging.getLogger("trio_raft.worker")

_ALWAYS_FROM = {"trio_raft": logging.ERROR, "trio_raft.store": logging.ERROR, logger.name: logging.INFO}
"""For each logger that a worker uses, the level from which it logs regardless of the user's logging set-up."""


class _Log:
    _is_started = False

    def start(self, log_format: str | None, level: str | None) -> None:
        """Install the worker's log handler.  An argument is None if no flag or environment variable has set it."""
        self._is_started = True
        self._format = log_format
        self._level = level
        # A traceback names its error at its end, so lines may be long.
        self.handler = line_handler(log_format or LOG_FORMATS[0], None, longest=MAX_LINE_CHARS)
        self.handler.emit = self._emit  # type: ignore[method-assign]  # Its filters are all the module's.
        self._formatter = self.handler.formatter
        logging.basicConfig(level=(level or LOG_LEVELS[0]).upper(), handlers=[self.handler], force=True)
        logging.captureWarnings(capture=True)
        for name in _ALWAYS_FROM:
            logging.getLogger(name).__class__ = _LastingLogger

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Wrap the import of the user's module, so that its ``basicConfig`` works despite our root handler."""
        if not self._is_started:
            yield
            return
        logging.basicConfig = self._basic_config
        try:
            yield
        finally:
            logging.basicConfig = _basic_config
        if self.handler in logging.root.handlers and not self.handler.filters:  # They may redact for later handlers.
            logging.root.removeHandler(self.handler)
            logging.root.addHandler(self.handler)  # Last, so that it gets what the others' filters have redacted.
        for end in {_path(name)[-1] for name in _ALWAYS_FROM}:
            if self.handler not in end.handlers:
                end.addHandler(_Fallback(shows_all=end is logging.root and bool(self._format or self._level)))

    def _basic_config(self, **arguments: Any) -> None:
        root = logging.root
        if not arguments or arguments.get("force") or root.handlers != [self.handler]:
            _basic_config(**arguments)
            return
        if self._level is not None:
            arguments["level"] = self._level.upper()
        root.removeHandler(self.handler)
        try:
            _basic_config(**arguments)
        finally:
            if self._format is not None or self.handler.formatter is not self._formatter:
                root.handlers = [each for each in root.handlers if not _is_console(each)]
            for each in root.handlers:  # What the module has hidden so far stays hidden.
                each.filters += self.handler.filters
            if not any(_is_console(each) for each in root.handlers):
                root.addHandler(self.handler)

    def _emit(self, record: logging.LogRecord) -> None:
        others = _writers(record)
        if self.handler in others:
            place = others.index(self.handler)
            # A filter may count its calls, so none is asked before its handler has had the record.
            others[place:] = [each for each in others[place + 1 :] if not each.filters and not self.handler.filters]
        if not any(_is_console(each) and _takes(each, record) for each in others):
            type(self.handler).emit(self.handler, record)


log = _Log()
_basic_config = logging.basicConfig


class _Fallback(logging.Handler):
    """Forwards records that must not be lost to the worker's own handler, if the user's module has removed that."""

    def __init__(self, *, shows_all: bool) -> None:
        super().__init__()
        self._shows_all = shows_all

    def emit(self, record: logging.LogRecord) -> None:
        writers = _writers(record)
        is_failure = record.name in _ALWAYS_FROM and record.levelno >= logging.ERROR
        is_lost = not writers or (is_failure and not any(_takes(each, record) for each in writers))
        if self._shows_all or is_lost or record.name == logger.name:  # Scripts wait for the command's own lines.
            log.handler.handle(record)


def _path(name: str) -> list[logging.Logger]:
    """Return the logger ``name``, and the ancestors to which its records propagate."""
    path = [logging.getLogger(name)]
    while path[-1].propagate and path[-1].parent is not None:
        path.append(path[-1].parent)
    return path


def _writers(record: logging.LogRecord) -> list[logging.Handler]:
    handlers = [handler for each in _path(record.name) for handler in each.handlers]
    return [each for each in handlers if not isinstance(each, logging.NullHandler | _Fallback)]


def _takes(handler: logging.Handler, record: logging.LogRecord) -> bool:
    return record.levelno >= handler.level and bool(handler.filter(record))


def _is_console(handler: logging.Handler) -> bool:
    consoles = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    return type(handler) is logging.StreamHandler and cast("Any", handler).stream in consoles


class _LastingLogger(logging.Logger):
    """The class of the loggers in ``_ALWAYS_FROM``, which the user's logging set-up cannot disable.

    By default, ``dictConfig`` and ``fileConfig`` disable all existing loggers.
    """

    disabled = cast("bool", property(lambda _: False, lambda _, _value: None))

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802
        return level >= _ALWAYS_FROM[self.name] or super().isEnabledFor(level)

    def handle(self, record: logging.LogRecord) -> None:
        try:
            super().handle(record)
        except Exception:  # A handler is broken, or a job's exception has broken it.  That must not end the store.
            with suppress(Exception):  # The module's filter on this handler may be what is broken.
                log.handler.handle(record)
