"""``caller_reads``, ``client_queries``, ``kept_pin``, ``loop_reads``, ``quick``, ``readers``, ``reads``, ``running_reads``"""
