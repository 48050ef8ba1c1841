"""Tests of fastapi_links.py, each with a node of its own."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

import fastapi_links
import trio_raft

RAFT = {"name": "raft", "url": "https://raft.github.io/", "password": "secret"}


@pytest.fixture
def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    config = trio_raft.Config(
        node_id="n1",
        cluster_id="test",
        members={"n1": "127.0.0.1:1"},  # No other member dials this address.
        listen="127.0.0.1:0",  # any free port
        data_directory=tmp_path / "n1",
    )
    monkeypatch.setattr(fastapi_links, "CONFIG", config)
    with TestClient(fastapi_links.app) as client:  # Only `with` runs the lifespan.
        yield client


def test_a_link_is_stored(web: TestClient) -> None:
    assert web.get("/links/raft").status_code == 404
    assert web.post("/links", json=RAFT).status_code == 201
    assert web.get("/links/raft").json()["url"] == RAFT["url"]


def test_a_name_is_given_once(web: TestClient) -> None:
    assert web.post("/links", json=RAFT).status_code == 201
    assert web.post("/links", json=RAFT).status_code == 409
    assert web.get("/health").status_code == 200
