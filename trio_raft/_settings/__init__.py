"""Single settings as people write them.  Each is read and checked here, wherever it enters.

Reading order: ``mistakes`` (errors that show no private key), ``names`` (ids and addresses), ``units`` (durations and
sizes), ``paths`` (paths, and the encodings of text files), ``tables`` (settings from plain data).
"""
