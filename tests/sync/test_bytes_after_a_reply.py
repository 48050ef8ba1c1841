"""A plain thread that reads more than its reply from the client's socket leaves the rest to the client."""

from types import SimpleNamespace

import trio_raft
from tests.aio.support import PATIENCE, Board
from tests.support.ports import held_ports
from tests.support.relay import Relay
from tests.sync.test_direct import SLOW, Scene, long_loans
from trio_raft import SyncClient, sync
from trio_raft._transport.frames import encode_frame
from trio_raft._types.messages import ClientReplies

__all__ = ["long_loans"]


class AddingRelay(Relay):
    """Counts its connections, and sends each reply in one piece with the next of ``additions`` around it."""

    def __init__(self, port, target):
        super().__init__(port, target)
        self.connections = 0
        self.additions = []

    def gates_of(self, caller):
        self.connections += 1
        return super().gates_of(caller)

    def _pass(self, source, sink, passes, are_replies):
        def send_with_addition(data):
            before, after = self.additions.pop(0) if self.additions else (b"", b"")
            sink.sendall(before + data + after)

        adding = SimpleNamespace(sendall=send_with_addition, shutdown=sink.shutdown)
        super()._pass(source, adding if are_replies else sink, passes, are_replies)


def test_a_frame_that_begins_behind_a_reply_is_read_whole(tmp_path):
    """Without its beginning, the client would refuse its end, and reconnect."""
    frame = encode_frame(ClientReplies(()), request_id=0)
    with held_ports(2) as [port, known], AddingRelay(known, port) as relay:
        place = {"members": {"n1": relay.address}, "listen": f"127.0.0.1:{port}", "data_directory": tmp_path}
        timeouts = trio_raft.Timeouts(replication_stall_timeout=1000)
        config = trio_raft.Config(node_id="n1", cluster_id="c", max_clients=2, timeouts=timeouts, **place)
        with sync.open_node(config, Board()) as node:
            node.barrier(timeout=PATIENCE)
            with SyncClient([relay.address], "c", Board, timeouts=SLOW) as client:
                Scene(node, relay, client).lend()
                connections = relay.connections
                relay.additions = [(b"", frame[:10]), (frame[10:], b"")]
                assert [client.propose(command, timeout=PATIENCE) for command in "ab"] == [2, 3]
                assert relay.additions == []
                assert relay.connections == connections
