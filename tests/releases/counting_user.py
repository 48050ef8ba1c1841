"""A plain-Python client that counts and reads, one call at a time, until its input ends.

    ADDRESSES TLS_DIRECTORY HISTORY_FILE

Each line of the history is JSON: the call, its result, its start and its end; and the member that has answered it on
the short way, if one has.  The last field is the leader, as far as this client knows.
"""

import json
import random
import select
import sys
import time
from pathlib import Path

from trio_raft import NoLeader, sync
from trio_raft._client import direct as short_way

# On a busy machine, no connection would be lent, and no reply would come in time.  Each fault outlasts this patience.
short_way.MAX_GAP_SECONDS = 10
short_way.REPLY_WAIT_SECONDS = 0.5
short_way.STUCK = 10 * short_way.REPLY_WAIT_SECONDS


def main(addresses, tls, history_file):
    with sync.connect_store(addresses.split(","), tls=tls) as store, Path(history_file).open("w", buffering=1) as lines:
        calls = {"add": lambda: store.add("count"), "get": lambda: item.value if (item := store.get("count")) else 0}
        answered = 0
        while not select.select([sys.stdin], [], [], 0.005)[0]:
            name = random.choice([*calls])
            began = time.monotonic()
            try:
                result = calls[name]()
            except NoLeader:
                continue  # Nothing was written.
            ended = time.monotonic()
            direct = store._direct.direct
            link = direct._members.link
            member = link.member if link and direct.answered > answered else ""
            answered = direct.answered
            lines.write(json.dumps([name, result, began, ended, member, link.leader if link else ""]) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
