"""Many random runs: each seed draws a cluster, a workload and faults, runs them, and checks the result.

``plan`` draws the settings of one run from its seed.  ``workload`` has the clients, and ``leader_jobs`` the jobs that
run only on the leader.  ``lock_machines`` has the state machines with optional methods, ``programs`` their clients, and
``lease_lengths`` their invariant.  ``outside`` has the real clients and the queries that wait, and ``wake_ups`` their
invariant.  ``long_outage`` cuts these clients off from all leaders, and ``call_bounds`` judges how their calls end.
``replaced_leader`` tries a lease read on a leader whose lease has ended.  ``seed_run`` runs one seed.
``process_pool`` runs many seeds on all cores.  ``mutation_testing`` shows that the checks find deliberate faults.
``counters``, ``fault_coverage`` and ``summary`` report what happened.
"""
