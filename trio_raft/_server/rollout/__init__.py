"""This package decides which build of a database runs the commands, so that a rolling restart is a deploy.

It acts once only the leader runs commands (``evaluation/``).  So the members may differ, and choosing the leader
chooses the code.  ``deploys/`` keeps what all members run: classes, older entries, ``connection_opened``, conversions.

**Terms.**  A *build* is known by one hash of its commands, hooks, signatures and migrations.  One build is *in force*.
A no-op names it (``Deploy``), and so does each later snapshot.  Until the first deploy, it is the leader's.  A
migration *only adds* if older code can go on beside it (``_sqlite/migrations/additions.py``).  Any other one *waits*
for all members (``deploys/version_switch.py``).

**Is a start a deploy?**  (D1, ``rules.is_deploy``)

    the member starts with                                      a deploy?
    the build of its last start                                 no, so a missed member undoes no deploy
    another build, also an earlier one                          yes, even across restarts, until it is logged
    no record of its last start: it is new, or wiped            only if its build has never been in force
    ... but a later start has come into force meanwhile         no

**Who leads?**  A leader hands over to a voter of a higher rank, and to no other (D2, ``rules.ranks``):

    rank        the voter
    DEPLOYED    has started as a deploy.  As the leader, it runs its migrations, and logs that its build is in force
    IN_FORCE    has the build in force.  If no voter has that, and none is UNEDITED, each build counts as it
    UNEDITED    awaits a conversion, but has edited no command for it.  So it has the deploys that a STAND_IN lacks
    STAND_IN    has another build.  It runs no command before it has heard that no higher rank can lead
    UNFIT       lacks its tables: its migration waits, has failed, or another voter has a different one.  As the leader,
                it runs nothing that a waiting migration might convert again (D3)

A deploy *only removes* if the build in force takes all its calls, but not the reverse: it lacks a command, a parameter,
or a field or value in an argument.  It is a STAND_IN while such a command is still called, and a voter with the build
in force can lead (``rules.only_removes``).  So a rollback under writes fails no call.

Each deploy is used up when it is logged, and equal ranks never hand over.  If a member takes the leadership again and
again, as in a crash loop, the pauses in between grow (``rules.Handovers``).

**When is a start refused?**  Never here.  ``deploys/`` refuses an edit beside a waiting conversion, an edited
``connection_opened``, an edit with ``require_pause``, and a replay of calls from before format 7.

The node's interface is ``Rollout`` and ``leading.lead``.  In reading order::

    rules       the two tables above, without I/O
    rollout     what a member offers in its heartbeat replies, and how its calls wait for a handover
    leading     the leader's task: hand over, migrate, log the deploy
    last_start  the one file that this package stores
    problems    tells the operator which members differ
"""
