"""The former name of ``trio_raft.events``."""

from trio_raft.events import *  # noqa: F403
