"""Each user may make five requests a minute, counted across all processes.

In an outage, every request is allowed.  Run it with::

    python rate_limit.py ada
"""

import sys

from trio_raft.sync import NoLeader, OutcomeUnknown, Store, connect_store


def is_allowed(store: Store, user: str) -> bool:
    try:
        return store.add(f"requests/{user}", ttl="1m") <= 5  # The first request starts the minute.
    except (NoLeader, OutcomeUnknown):
        return True  # In an outage there is no limit.


if __name__ == "__main__":
    with connect_store(fail_fast=True) as store:
        for _ in range(7):
            print("allowed" if is_allowed(store, sys.argv[1]) else "refused")
