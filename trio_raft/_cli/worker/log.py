"""The worker's log on standard error, beside whatever the application sets up, at its import or later.

House rule: the command puts no handler on any logger.  With one on the root logger, ``basicConfig`` and ``if not
logger.hasHandlers()`` would do nothing.  Instead it sees each record after the application's handlers:

===================================  =======================================================================
the record                           goes to standard error
===================================  =======================================================================
the command's own                    unless a handler has written it to the console.  Scripts wait for these
any, with a chosen format or level   likewise, if it reaches the root logger
any, while the root is not set up    likewise, if it reaches the root logger
an error of the library              unless a handler has taken it.  So a failed job is never hidden
any other                            unless the application has set up a handler for its logger
===================================  =======================================================================

The root logger is set up by whatever replaces its handlers: ``basicConfig``, ``fileConfig``, a ``dictConfig`` that
names it, or an assignment.  ``addHandler`` only adds a place for the lines.

``logging.lastResort`` cannot do this: it misses the records of each library that has a NullHandler.
"""

import logging
import logging.config
import sys
from typing import Any, cast

from trio_raft._cli.console import LONGEST_LINE
from trio_raft._cli.serve.arguments import LOG_FORMATS, LOG_LEVELS
from trio_raft._cli.serve.log import line_handler

logger = logging.getLogger("trio_raft.worker")

_ALWAYS_FROM = {"trio_raft": logging.ERROR, "trio_raft.store": logging.ERROR, logger.name: logging.INFO}
"""For the loggers that a worker uses, the level from which no set-up turns them off."""


def start_logging(log_format: str | None, level: str | None) -> None:
    """For the rest of the process.  The arguments are what a flag or a variable has chosen, if any has."""
    log = _Log(log_format, level)

    def call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        log.call_handlers(self, record)

    logging.basicConfig(level=(level or LOG_LEVELS[0]).upper(), handlers=[], force=True)
    logging.captureWarnings(capture=True)
    logging.lastResort = logging.NullHandler()
    logging.basicConfig = log.basic_config
    logging.config.dictConfig = log.dict_config
    logging.config.fileConfig = log.file_config
    logging.Logger.callHandlers = call_handlers  # type: ignore[method-assign]
    for name in _ALWAYS_FROM:
        logging.getLogger(name).__class__ = _LastingLogger


class _Log:
    def __init__(self, log_format: str | None, level: str | None) -> None:
        # A traceback names its error at its end, so lines may be long.
        self._stderr = line_handler(log_format or LOG_FORMATS[0], None, longest=LONGEST_LINE)
        self._format = log_format
        self._level = level
        self._is_chosen = log_format is not None or level is not None
        self._basic_config = logging.basicConfig
        self._dict_config = logging.config.dictConfig
        self._file_config = logging.config.fileConfig
        self._call_handlers = logging.Logger.callHandlers
        self._first_root_handlers = logging.root.handlers
        self._was_root_configured = False

    def basic_config(self, **arguments: Any) -> None:
        if not arguments:
            return  # ``logging.info`` and its like call it so.  That is no set-up.
        if logging.root.handlers and not arguments.get("force"):
            return  # As in Python.
        self._was_root_configured = True
        if arguments.get("force"):
            self._basic_config(**arguments)
            return
        # Each flag wins in its own matter.
        if self._level is not None:
            arguments["level"] = self._level.upper()
        self._basic_config(**arguments)
        if self._format is not None:
            logging.root.handlers = [each for each in logging.root.handlers if not _is_console(each)]

    def dict_config(self, config: Any) -> None:
        self._dict_config(config)
        names_root = config.get("root") or any(name in ("", "root") for name in config.get("loggers", ()))
        if names_root and not config.get("incremental"):
            self._was_root_configured = True

    def file_config(self, *arguments: Any, **keywords: Any) -> None:
        self._file_config(*arguments, **keywords)
        self._was_root_configured = True

    def call_handlers(self, source: logging.Logger, record: logging.LogRecord) -> None:
        try:
            self._call_handlers(source, record)
        except Exception:
            if source.name not in _ALWAYS_FROM:
                raise
            # A handler is broken, or a job's exception has broken it.  That must not end the store.
            self._stderr.handle(record)
        else:
            if self._is_for_stderr(source, record):
                self._stderr.handle(record)

    def _is_for_stderr(self, source: logging.Logger, record: logging.LogRecord) -> bool:
        handlers = list(source.handlers)
        last = source
        while last.propagate and last.parent is not None:
            last = last.parent
            handlers += last.handlers
        reaches_root = last is logging.root
        writers = [each for each in handlers if not isinstance(each, logging.NullHandler)]
        is_root_set_up = self._was_root_configured or logging.root.handlers is not self._first_root_handlers
        shows_root = self._is_chosen or not is_root_set_up

        if source is logger or (shows_root and reaches_root):
            return not any(_is_console(each) and _takes(each, record) for each in writers)
        if source.name in _ALWAYS_FROM and record.levelno >= logging.ERROR:
            return not any(_takes(each, record) for each in writers)
        # A NullHandler is no set-up, except on a logger that does not propagate.
        return not writers and (reaches_root or not last.handlers)


def _takes(handler: logging.Handler, record: logging.LogRecord) -> bool:
    return record.levelno >= handler.level and bool(handler.filter(record))


def _is_console(handler: logging.Handler) -> bool:
    consoles = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    return isinstance(handler, logging.StreamHandler) and cast("Any", handler).stream in consoles


class _LastingLogger(logging.Logger):
    """By default, ``dictConfig`` and ``fileConfig`` disable each logger that exists, and these exist before them."""

    @property
    def disabled(self) -> bool:
        return False

    @disabled.setter
    def disabled(self, _value: bool) -> None:  # pyright: ignore[reportIncompatibleVariableOverride]
        pass

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802
        return level >= _ALWAYS_FROM[self.name] or super().isEnabledFor(level)
