"""Rejections that are frozen, or also built-in errors."""

from contextlib import contextmanager
from dataclasses import FrozenInstanceError, dataclass

import pydantic
import pytest

from trio_raft import Rejected
from trio_raft._calls.rejection_codec import decode_rejection, encode_rejection
from trio_raft._errors import twin_of


@contextmanager
def transaction():
    yield


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("has_hook", [False, True])
def test_frozen_rejection(slots, has_hook):
    """A frozen rejection passes through context managers and takes notes; its fields stay frozen."""

    @dataclass(frozen=True, slots=slots)
    class Short(Rejected):
        missing: int
        if has_hook:

            def __post_init__(self):
                Rejected.__init__(self, "short")

    for travel in (lambda error: error, twin_of, lambda error: decode_rejection(encode_rejection(error))):
        with pytest.raises(Short) as caught, transaction():
            raise travel(Short(3))
        caught.value.add_note("a note")
        caught.value.__context__ = None
        assert (caught.value.missing, str(caught.value)) == (3, "short" if has_hook else "3")
        with pytest.raises(FrozenInstanceError):
            caught.value.missing = 4


class Denied(Rejected, PermissionError):
    pass


class Locked(Denied):
    def __init__(self, name):
        super().__init__(13, "locked", name)


class Unparsed(Rejected, SyntaxError):
    pass


@pytest.mark.parametrize("error", [Denied(13, "no", "f"), Denied("no"), Locked("f"), Unparsed("no", ("f", 1, 2, "x"))])
def test_built_in_fields(error):
    """The fields of a built-in base class arrive."""
    for copy in (twin_of(error), decode_rejection(encode_rejection(error))):
        assert (repr(copy), str(copy), copy.filename) == (repr(error), str(error), error.filename)


class Invalid(Rejected, ExceptionGroup):
    pass


@pytest.mark.parametrize(
    "value", [pydantic.HttpUrl("https://example.com"), pydantic.SecretStr("a"), KeyError("a"), Locked("f")]
)
def test_field_of_a_library_or_an_error(value):
    """It keeps its class and does not become text."""
    error = Rejected("no")
    error.value = value
    back = decode_rejection(encode_rejection(error)).value
    assert (type(back), repr(back), str(back)) == (type(value), repr(value), str(value))
    assert isinstance(value, Exception) or back == value


def test_group_of_rejections():
    """It arrives with its errors; if they cannot travel, it is still a Rejected."""
    error = Invalid("two problems", [Denied("no"), ValueError("a")])
    back = decode_rejection(encode_rejection(error))
    assert (type(back), repr(back.exceptions)) == (Invalid, repr(error.exceptions))
    back = decode_rejection(encode_rejection(Invalid("a problem", [ValueError(object())])))
    assert type(back) is Rejected
    assert "a problem" in str(back)
