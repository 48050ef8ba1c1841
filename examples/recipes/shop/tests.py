"""These tests need no server, and no sleep."""

from collections.abc import Iterator
from datetime import timedelta
from unittest.mock import patch

import django
import pytest
from django.core import mail
from django.test import Client, utils
from django.utils import timezone

from trio_raft.testing import MemoryStore

django.setup()

from django.contrib.sessions.models import Session  # noqa: E402

from shop import glue, jobs  # noqa: E402

ADA = {"email": "ada@example.com"}


@pytest.fixture(scope="session", autouse=True)
def database() -> None:
    """With pytest-django, use its ``transactional_db`` instead: jobs see only committed rows."""
    utils.setup_test_environment()
    utils.setup_databases(verbosity=0, interactive=False, serialized_aliases=())


@pytest.fixture
def client(raft_store: MemoryStore) -> Iterator[Client]:  # noqa: ARG001  # It must be open first.
    mail.outbox = []
    glue.flags.cache_clear()  # Each test has a new store.
    with glue.running, glue.store.worker("mail", jobs.send):
        yield Client()


def test_outage(raft_store: MemoryStore, client: Client) -> None:
    raft_store.put("flags/dark", True)
    with raft_store.outage():
        assert client.get("/flags").json() == {"flags": {"dark": False, "banner": True}, "is_current": False}
        refused = client.post("/sign-up", ADA)
        assert (refused.status_code, refused.json()) == (503, {"written": "no"})
    assert client.get("/flags").json() == {"flags": {"dark": True, "banner": True}, "is_current": True}
    assert mail.outbox == []


def test_a_mail_is_tried_again(raft_store: MemoryStore, client: Client) -> None:
    with patch("django.core.mail.EmailMessage.send", side_effect=ConnectionError):
        page = "/jobs/" + client.post("/sign-up", ADA).json()["job"]
        raft_store.advance(0)
    assert client.get(page).json() == {"state": "delayed", "attempts": 1}
    raft_store.advance("5s")
    assert client.get(page).json() == {"state": "done"}
    assert [each.body for each in mail.outbox] == ["Welcome, ada@example.com!\n"]


def test_expired_sessions_are_cleared_at_night(raft_store: MemoryStore) -> None:
    for key, days in {"expired": -1, "valid": 7}.items():
        Session.objects.create(session_key=key, expire_date=timezone.now() + timedelta(days=days))
    with jobs.nightly():
        raft_store.advance("25h")
    assert [each.session_key for each in Session.objects.all()] == ["valid"]
