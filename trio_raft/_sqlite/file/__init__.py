"""``backfill``, ``compaction``, ``erasing``, ``integrity``, ``old_triggers``, ``outdated_indexes``, ``owned_file``, ``room``, ``runtimes``"""
