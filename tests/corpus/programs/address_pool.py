"""A pool that leases IP addresses to devices, which it knows by UUID."""

import uuid
from ipaddress import IPv4Address, IPv4Network, ip_network

import trio_raft


class Pool(trio_raft.Replicated):
    networks: list[IPv4Network] = []
    leases: dict[uuid.UUID, IPv4Address] = {}

    @trio_raft.command
    def add_network(self, text: str) -> None:
        self.networks.append(ip_network(text))

    @trio_raft.command
    def lease(self, device: uuid.UUID) -> str:
        if device not in self.leases:
            taken = set(self.leases.values())
            free = [host for network in self.networks for host in network.hosts() if host not in taken]
            if not free:
                raise trio_raft.Rejected("the pool is empty")
            self.leases[device] = free[0]
        return str(self.leases[device])

    @trio_raft.command
    def release(self, device: uuid.UUID) -> None:
        del self.leases[device]

    @trio_raft.query
    def table(self) -> dict[str, list[uuid.UUID]]:
        return {
            str(network): [device for device, host in self.leases.items() if host in network]
            for network in self.networks
        }


MACHINE = Pool


def use():
    devices = [uuid.uuid5(uuid.NAMESPACE_DNS, f"{name}.example.org") for name in "abcd"]
    yield Pool.add_network("192.0.2.0/30")
    yield Pool.add_network("192.0.2.9/30")
    for device in devices[:3]:
        yield Pool.lease(device)
    yield Pool.release(devices[0])
    yield Pool.add_network("198.51.100.0/29")
    yield Pool.lease(devices[3])
    yield Pool.lease(devices[2])
    yield Pool.table()
