"""An exhaustive search of ``_rules/trust.py``: every history of a few voters whose states can differ (V4 to V6).

A state is a letter.  Any member's can change at any time, and any member can restart, lose its disk, compare its digest
with those of any others, take a leader's state, or be unfenced.  No number of faults is bounded.

What can change at any time is not stored: who runs, who leads, who is behind the log, and who is halted or has refused
its replay.  Each step and each property tries all of these instead.  So three voters have only 214 clusters.

Beside its ``Trust``, each member has a ``Past``: what has really happened to it.  The rules never see that, and the
properties judge by nothing else.  These words have a precise meaning:

* A member *knows a difference* once it has itself compared its digest with another one, of a member that is neither
  outvoted nor a copy, and found no majority.  It does so until a majority or the operator decides.
* A *copy* is a state that was taken while the giver or the taker knew a difference or had a copy, or while the taker
  was outvoted or chosen.  What only a third member knows does not count, and neither does what a lost disk knew.
* A member *knows of a tie* if it knows a difference or has a copy, and is not outvoted.
* A *majority* is a quorum with one state, of which none is a copy.
* A state *may be the only right one* if it is no copy, and it is replaced by a copy or by a chosen state.

The model leaves out:

* reports that are out of date when a member concludes from them, and digests of other schemes or releases;
* learners and changes of membership, and what votes tell of a tie (``tests/simulation/repair_elections.py``);
* a copy whose original is lost: it is replaced without being kept, or a lasting tie would fill the disk;
* what a kept file contains: after a refused replay, that is the replay's result;
* the tasks of ``_server/``, timers and the disk.

Reading order: ``steps.py``, ``properties.py``, ``status.py`` (the real ``Advisor``), ``search.py``.
"""
