"""Unpacks another process's msgpack within a budget: eight megabytes may be eight million lists, which take seconds."""

from typing import Any, cast

import msgpack

from trio_raft._values.plain import BULK, Budget, Exhausted


def unpack_within(data: bytes, *, steps: int, most_keys: int) -> Any:
    """Unpack msgpack ``data`` within a CPU budget of ``steps``.  Raises Exhausted, and msgpack's errors.

    Exhausted is raised as soon as no declared type could decode the data in that many steps.  ``most_keys`` limits the
    size of each map, because a map is charged only when it is complete, and keys are slow to unpack.
    """
    # Skipping allocates nothing.  Unpacking allocates what a header announces, even if the items never come.
    reader = msgpack.Unpacker(max_buffer_size=len(data))
    reader.feed(data)
    reader.skip()
    budget = Budget(steps=steps)

    def count_list(items: list[Any]) -> list[Any]:
        may_be_tagged = len(items) == 2 and type(items[0]) is str  # A member of a union costs only one step.
        budget.spend(0, 1 if may_be_tagged else 2 + len(items) // BULK)
        return items

    def count_map(items: dict[Any, Any]) -> dict[Any, Any]:
        budget.spend(0, 1 + len(items))
        return items

    try:
        return cast("Any", msgpack).unpackb(
            data,
            strict_map_key=False,
            list_hook=count_list,
            object_hook=count_map,
            ext_hook=_refuse_extension,
            max_map_len=most_keys,
            max_ext_len=0,
        )
    except ValueError as error:
        # msgpack has no class for this error.
        if "max_map_len" in str(error):
            raise Exhausted from None
        raise


def _refuse_extension(code: int, _: bytes) -> Any:
    raise ValueError(f"no value has the extension type {code}")
