"""The node's side of ``trio-raft status``, ``member``, ``transfer``, ``events``, ``backup``, ``verify`` and ``sql``.

A node serves 32 commands at once, of which 8 may be ``events``.  With ``forwarding=False``, only the leader can change
the members, pause, back up or verify.  A node that cannot create its socket publishes ``CommandsUnavailable``, and
keeps serving.

Reading order: ``address`` (where the socket is, and who may use it), ``service`` (connections and their lines),
``requests`` (what each command does), ``quorum``.  The other side is ``_cli/cluster/connection.py``.

A connection carries one request, a line of JSON with ``secret``, ``verb`` and ``arguments``.  The node answers with
lines of JSON.  The last has ``result``, ``error`` or ``stopped``.  Those before it have ``progress`` or ``event``, or
are empty objects, which show that the node is alive.

For ``sql``, the node first says ``go_on``, and gets a second line with the script.  The answer comes in lines with a
``part`` each.

House rule: only public calls of ``Node``, except to subscribe to events, and for SQL, which the machine's host runs.
Nothing that happens here stops the node.
"""
