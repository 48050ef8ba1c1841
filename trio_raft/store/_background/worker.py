"""``Store.worker``: each of its tasks takes one job after the other."""

import re
import typing
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import attrs

from trio_raft._values.annotations import evaluated_signature
from trio_raft.store._background.tasks import Background, Foreign, is_about_lost_lease
from trio_raft.store._client.leases import Job
from trio_raft.store._log import logger
from trio_raft.store._typed.values import ANY, from_plain


@attrs.frozen
class Worker:
    """See the top of this module."""

    _background: Background
    _take: AbstractAsyncContextManager[Job]
    _queue_length: Callable[[], Awaitable[int]]
    _function: Callable[[Any], object] | Foreign
    _value_type: Any

    async def run(self) -> None:
        await self._background.keep_trying(self._work_on_one, self._queue_length)

    async def _work_on_one(self) -> None:
        logged = None
        try:
            async with self._take as job:
                with self._background.busy():
                    try:
                        job.value = from_plain(job.value, self._value_type, f"the job {job.id}")
                        await self._background.call(self._function, job)
                    except Exception as error:
                        if not is_about_lost_lease(error, job):
                            logged = error
                            text = "%s: attempt %d at the job %s has failed"
                            logger.exception(text, self._background.name, job.attempt, job.id)
                        raise  # So that the queue counts the attempt, and keeps the error.
        except Exception as error:
            if error is not logged:
                raise


def annotated_value_type(function: Callable[[Any], object] | Foreign) -> Any:
    """``Mail`` for ``def send(job: Job[Mail])``.  Otherwise that would get a dict, although its types say not."""
    inner = function.function if isinstance(function, Foreign) else function
    try:
        parameters = evaluated_signature(inner, {"Job": Job}).parameters  # Only a type checker may import Job.
    except (TypeError, ValueError):
        return ANY  # Some built-in functions and mocks have no signature.
    hint = next((each.annotation for each in parameters.values()), None)
    if isinstance(hint, str) and re.search(r"\bJob\[", hint):
        raise TypeError(f"cannot resolve the function's annotation {hint!r}. Pass value_type")
    return typing.get_args(hint)[0] if typing.get_origin(hint) is Job else ANY
