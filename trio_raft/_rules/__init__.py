"""This package holds the rules of Raft, with one module for each box of the paper's Figure 2.

The rules stand apart from the tasks that run them (``_server/raft/``), so that you can compare them with the paper, and
test them without a network, a disk or a clock.

Functions are synchronous.  They take the state and a message, change the state or return a decision, and do nothing
else: no await, no clock, no randomness, no input or output.  Time and chance come in as arguments; what has to be
sent or written is returned.  So each rule runs as one atomic step.

Where the parts of Figure 2 are::

    State: currentTerm, votedFor, commitIndex, lastApplied      state.py
    State: log[]                                                log.py, tail.py
    State: nextIndex[], matchIndex[]                            progress.py
    RequestVote RPC                                             request_vote.py
    AppendEntries RPC                                           append_entries.py
    Rules for Servers: higher term, change of role              state.py
    Rules for Servers: commitIndex of a leader                  commit.py

and the parts of Raft that the figure leaves out::

    cluster membership changes (section 6)                      membership.py
    InstallSnapshot RPC, log compaction (section 7, Figure 13)  install_snapshot.py
    linearizable reads (section 8)                              reads.py
    the first configuration (not in the paper)                  bootstrap.py
    committed logs that contradict (not in the paper)           divergence.py
    states that are in doubt (not in the paper)                 trust.py, repair.py
    how much may be in flight to a follower (not in the paper)  window.py

Majorities are in ``trio_raft/_types/configuration.py``, because snapshots and the network know configurations, too.

Reading order: log, progress, state; then request_vote, append_entries, commit, install_snapshot, reads, membership,
bootstrap; last window, tail, divergence, trust and repair.

House rule: every check is a ``raise`` statement, since ``python -O`` removes ``assert``.

- ``BadRequest``, ``BadReply``, ``BadRound``, ``ReplyMismatch``: a peer sent an invalid message.  The caller closes that
  connection.
- ``AssertionError``: this server was about to break a guarantee of Raft.  The node stops, so that no data is lost.

"The paper" is "In Search of an Understandable Consensus Algorithm" (Ongaro and Ousterhout, extended version, 2014),
https://raft.github.io/raft.pdf.  "The dissertation" is "Consensus: Bridging Theory and Practice" (Ongaro, 2014).  Ids
such as (E1) or (R2) name the rules of correctness in ``docs/contributing/rules.md``.
"""
