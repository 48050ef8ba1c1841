"""``applied_note``, ``apply``, ``changes``, ``expiry``, ``history``, ``log_time``, ``machine_notes``, ``message_buffer``, ``outbox``, ``record``, ``replay``, ``switches``"""
