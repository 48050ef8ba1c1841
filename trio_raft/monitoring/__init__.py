"""Metrics, probes and a status page for a node::

    app.mount("/raft", trio_raft.monitoring.application(node))
    prometheus_client.REGISTRY.register(trio_raft.monitoring.Collector(node))

Undo both when the node closes, because an application's tests open one node after another.  A mount that stays in
``app.routes`` hides the next node's.

Needs the extra ``monitoring``.
"""

from importlib.util import find_spec

from trio_raft._errors import needs_extra, show_public_names

if find_spec("prometheus_client") is None:
    raise ModuleNotFoundError(
        f"trio_raft.monitoring {needs_extra('monitoring', 'prometheus-client')}", name="prometheus_client"
    )

from trio_raft.monitoring._application import application
from trio_raft.monitoring._collector import Collector

__all__ = ["application", "Collector"]

show_public_names(__name__, globals())
del find_spec, show_public_names
