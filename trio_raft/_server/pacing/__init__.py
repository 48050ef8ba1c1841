"""``distance``, ``late_followers``, ``log_sizes``, ``pace``, ``quick_writes``, ``shortages``, ``slow_disk``, ``slow_links``"""
