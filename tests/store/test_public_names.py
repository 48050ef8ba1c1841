"""The store's public names and parameters are the same in all three styles."""

import inspect
from typing import get_type_hints

import pytest

import trio_raft
from trio_raft import aio, sync
from trio_raft import store as on_trio


@pytest.mark.parametrize("package", [on_trio, aio, sync])
def test_classes_name_their_public_module(package):
    for name in package.__all__:
        if isinstance(value := getattr(package, name), type):
            home = next(each for each in (trio_raft, on_trio, package) if getattr(each, name, None) is value)
            assert value.__module__ == home.__name__
            get_type_hints(value)


@pytest.mark.parametrize("package", [aio, sync])
def test_each_style_exports_what_its_users_need(package):
    assert set(on_trio.__all__) - set(package.__all__) == {"use_store", "StoreMachine"}
    assert {"NoLeader", "OutcomeUnknown", "RaftError", "Config", "TLS"} < set(package.__all__)


@pytest.mark.parametrize("package", [aio, sync])
def test_calls_have_the_same_parameters_without_trio(package):
    def parameters(function):
        return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]

    never_wait = "singleton", "worker"
    added = [("timeout", inspect.Parameter.KEYWORD_ONLY, None)] * (package is sync)
    for name, call in inspect.getmembers(on_trio.Store, inspect.isfunction):
        if not name.startswith("_"):
            assert parameters(getattr(package.Store, name)) == parameters(call) + added * (name not in never_wait)
    for name in ("open_store", "connect_store"):
        assert parameters(getattr(package, name)) == parameters(getattr(on_trio, name))
