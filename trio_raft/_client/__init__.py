"""Programs outside the cluster.  Nothing here imports the server.

Reading order: ``client``, ``members`` with ``crowd`` and ``spare``, ``link`` with ``probes``, ``outage``, ``problems``,
``renewal``, ``slow_follower``, ``listing``, ``expected``, ``subscriber``, ``sync``, and ``direct`` with ``loan`` and
``lendable``.
"""
