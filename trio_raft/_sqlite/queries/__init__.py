"""This package runs a database's reads on read-only connections, so that they go on beside the commands.

* ``readers.py``: the connections, and the *pin* that holds one at a committed state.
* ``concurrent_reads.py``: what the engine sees of them.
* ``reads.py``: runs a read in a thread, or on the event loop.
* ``client_queries.py``: queues and answers the queries of a client.
* ``running_reads.py``: names slow reads, and those that keep all others waiting.
* ``loop_reads.py``: bounds the time that quick queries take from the event loop.
* ``quick.py``: their connection, which bounds each one.
* ``caller_reads.py``: reads that a plain thread of the program makes itself.
* ``kept_pin.py``: the pin that such reads share.
"""
