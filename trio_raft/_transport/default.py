"""The transport of a node or client whose program passes none."""

from trio_raft._runtime.environment import Environment, Worker
from trio_raft._settings.config import Config
from trio_raft._transport.credentials import CurrentCredentials, load_credentials
from trio_raft._transport.names import host_name
from trio_raft._transport.tcp import TCPTransport, require_loopback
from trio_raft._transport.tls import TLSTransport
from trio_raft.abc import Transport


async def own_transport(config: Config, environment: Environment) -> Transport:
    """Create the default transport: TCP, with TLS if the settings have certificates.

    Raises ConfigurationError if these cannot be used, or if the settings name an address that needs them (A1).  Host
    names are looked up later, whenever the transport dials or listens.
    """
    if config.tls is not None:
        loaded = await environment.run_blocking(Worker.CERTIFICATES, load_credentials, config, config.tls)
        return TLSTransport(CurrentCredentials(config, config.tls, loaded))
    if not config.insecure:
        for address in (config.listen_address, config.own_address, *config.members.values(), *config.join):
            require_loopback(address, host_name(address).found)
    return TCPTransport(only_loopback=not config.insecure)
