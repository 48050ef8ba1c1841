"""This package keeps a deploy from changing what a log entry does.

**The danger.**  Members run each entry at different times, and run it again after a restart.  If the program was edited
in between, one call gets two results.

**Terms.**  A *build* is one version of the user's program, known by a hash of each command and hook.  Two builds
*conflict* where their hashes differ, unless the later one has a *branch* (a higher ``state_version``, and an ``if`` on
it that keeps the earlier behaviour), or the operator has named the edit in ``accept_code``.  An *old call* is a log
entry that runs something in which this build conflicts with the build that has logged the entry.

**Two rules** keep each entry to one behaviour:

1. Members with conflicting builds talk only in a pause, in which the log gets no commands.  So whoever gets a command
   from the leader that has logged it runs it alike.
2. Nobody runs an old call unchecked.  The log itself says which build has logged each entry, because each leader names
   its build when it opens its term.

A call is *checked* if the member has run it before, and has stored checksums of that run (``replay.notes``).  The
replay may then begin, and ``divergence/replay_check.py`` ends it if a result differs.  Checksums are stored once a
second, so a kill can leave the last calls unchecked.

**Why a start is refused.**  ``edits.check_start`` asks these questions in order, and raises ConfigurationError:

    the question                                                   the error says                   decided in
    With require_pause: has the build changed since the last       "changed outside a pause"        edits
    start, outside a pause?  A branch is no excuse.
    Does it conflict with the last start's, outside a pause,       "differs from that on n2"        edits
    while a running member differs in the same commands, and no
    leader has this build?
    Is the node alone, with an unchecked old call to replay?       "would run a call that ..."      old_calls

A node is *alone* if it is a quorum by itself (``Server.is_alone``), and is then spared the first question.  Any other
member passes the third: it starts, but applies nothing until a leader's snapshot covers the old calls, and is fenced if
none comes.

A start cannot ask members that are down.  So a running member also stops when it meets a leader with a conflicting
build ("differs from that on the leader", ``peers``).  And a database stops partway, if it has calls of its own to run
before an old call.

**For example**, a single node logs ``sell``, and starts again with an edited ``sell``.  After a graceful stop, a
snapshot covers that call, so the node starts.  After a kill, it has to replay the call.  If no checksum was stored, or
the ``.notes`` files were deleted, the start is refused.  Otherwise the replay decides.

**A database** is spared most of this once only its leader runs commands, because ``rollout/`` then chooses the code.
Its builds conflict only in ``connection_opened``, and its logged effects are no old calls.  All commands count again
with ``require_pause``, at the end of a pause, and for a build that has an edit beside a migration that does more than
add or rename (``peers.may_differ``).

House rule: going back to the earlier build never needs a setting.

Reading order:

* ``builds`` says when two builds conflict, and ``edits`` judges a start.
* ``logged_builds`` reads which build has logged which entries, ``call_search`` finds the old calls among them, and
  ``old_calls`` stops a replay before those.
* ``peers`` compares builds in the handshake.  ``last_start`` is the one file that this package stores.
* ``deploys`` holds these parts for a running node, and ``advice`` has the texts of all refusals.
* The two safe ways to deploy refuse no start: ``pause``, and ``version_switch`` with ``switch_trial``.
"""
