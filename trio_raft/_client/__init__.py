"""Programs outside the cluster.  Nothing here imports the server.

Reading order: ``client``, ``members``, ``link``, ``outage``, ``problems``, ``sync``.
"""
