"""What a Django project needs to use the store.  Importing it connects to nothing."""

from contextlib import ContextDecorator, ExitStack
from functools import cache

from django import db, http
from django.utils.deprecation import MiddlewareMixin

from trio_raft.sync import Mirror, NoLeader, OutcomeUnknown, connect_store

store, running = connect_store(fail_fast=True), ExitStack()


@cache  # The first request of each process opens the mirror, so that happens after gunicorn's fork.
def flags() -> Mirror[bool]:
    return running.enter_context(store.mirror("flags/", value_type=bool, wait="0.5s"))


class LikeARequest(ContextDecorator):
    def __enter__(self) -> None:
        db.close_old_connections()

    def __exit__(self, *_: object) -> None:
        db.close_old_connections()


class Unavailable(MiddlewareMixin):
    def process_exception(self, _: object, error: Exception) -> http.HttpResponse | None:
        if isinstance(error, NoLeader | OutcomeUnknown):
            return http.JsonResponse({"written": "no" if isinstance(error, NoLeader) else "unknown"}, status=503)
        return None
