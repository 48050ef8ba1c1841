"""This package has the tasks that look for divergence while a node runs, and its steps at a start and a close.

They use the rest of ``_server/``, which in turn uses only the modules of the parent package.  Reading order:

* ``guard`` loads what a replay must do again, starts the recording, and saves both at the close.
* ``verifying`` lets all members hash their states.  ``status/comparing.py`` says whose differs.
* ``early_comparison`` asks for a comparison soon after a restart with a later state version.
* ``keeping`` saves a state that is in doubt before a leader's snapshot replaces it.
"""
