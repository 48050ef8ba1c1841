"""Metrics, probes and a status page for a node::

    app.mount("/raft", trio_raft.monitoring.application(node))
    prometheus_client.REGISTRY.register(trio_raft.monitoring.Collector(node))

Needs the extra ``monitoring``.
"""

from importlib.util import find_spec

if find_spec("prometheus_client") is None:
    raise ModuleNotFoundError(
        "trio_raft.monitoring needs prometheus-client: pip install 'trio-raft[monitoring]'", name="prometheus_client"
    )

from trio_raft._errors import show_public_names
from trio_raft.monitoring._application import application
from trio_raft.monitoring._collector import Collector

__all__ = ["application", "Collector"]

show_public_names(__name__, globals())
del find_spec, show_public_names
