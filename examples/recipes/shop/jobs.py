"""The work that is done outside requests."""

from contextlib import AbstractContextManager
from dataclasses import dataclass

from django.contrib.auth.models import User
from django.contrib.sessions.models import Session

from shop.glue import LikeARequest, store
from trio_raft.sync import Job, Lock


@dataclass
class Mail:
    user_id: int
    text: str


@LikeARequest()
def send(job: Job[Mail]) -> None:
    """If this raises an exception, the job is tried again later."""
    User.objects.get(id=job.value.user_id).email_user("Welcome", job.value.text)


@LikeARequest()
def clear_sessions(lock: Lock) -> None:
    Session.objects.filter(expire_date__lt=lock.due).delete()


def nightly() -> AbstractContextManager[None]:
    return store.singleton("clear sessions", clear_sessions, cron="0 3 * * *", zone="Europe/Berlin")
