"""Deliveries of webhooks in loose dicts, which hold values of the standard library that no annotation names."""

import http
import urllib.parse
from typing import Any

import trio_raft


class Webhooks(trio_raft.Replicated):
    deliveries: list[dict[str, Any]] = []

    @trio_raft.command
    def record(self, address: str, code: int) -> bool:
        status = http.HTTPStatus(code)
        self.deliveries.append({"address": urllib.parse.urlsplit(address), "status": status})
        return status is http.HTTPStatus.OK

    @trio_raft.query
    def log(self) -> list[str]:
        return [
            f"{each['address'].hostname}{each['address'].path}: {each['status'].phrase}" for each in self.deliveries
        ]


MACHINE = Webhooks


def use():
    yield Webhooks.record("https://example.org/paid", 200)
    yield Webhooks.record("https://Example.com:8443/paid?try=1", 502)
    yield Webhooks.log()
    yield Webhooks.record("https://example.com/paid", 0)
    yield Webhooks.record("https://example.com/paid", 429)
    yield Webhooks.record("https://example.com/paid", 200)
    yield Webhooks.record("https://example.net/refunded", 410)
    yield Webhooks.log()
