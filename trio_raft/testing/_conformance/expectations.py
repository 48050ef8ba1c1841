"""The exception that the conformance tests raise, and a comparison that raises it."""


class NotConforming(AssertionError):
    """A log store, a snapshot store or a transport violates its contract."""


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise NotConforming(f"{what}: got {found!r}, expected {expected!r}")
