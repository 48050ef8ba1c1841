"""``Server``, its parts, and what all tasks use.

Reading order: ``server``, ``proposals``, ``standing``, ``journal``, ``leadership``, ``follower_progress``,
``slow_disk``, ``pace``, ``leader_link`` with ``late_commands``, ``election_timer``, ``log_time``, ``command_check``,
``machine_thread``, ``change_lot``, ``waiters``, ``roster``, ``reply_queue``, ``snapshot_state`` with
``snapshot_timing``, ``log_sizes``, ``snapshot_io``, ``peers``, ``addresses``, ``member_facts`` with ``features``,
``member_limits`` and ``member_vocabularies``, ``rivals``, ``quarantine``, ``notes``, ``candidacy``, ``digests``,
``outcomes``, ``mismatches``, ``trust``, ``counts``, ``statistics``, ``machine_calls``, ``tenancy``, ``slow_links``,
``confirmations``, ``distance``, ``quick_writes``, ``late_followers``, ``outbox``, ``message_buffer``.
"""
