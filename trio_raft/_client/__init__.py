"""Programs outside the cluster.  Nothing here imports the server.

Reading order: ``client``, ``members``, ``link`` with ``probes``, ``outage``, ``problems``, ``sync``.
"""
