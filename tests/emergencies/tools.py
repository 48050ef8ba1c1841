"""Runs the offline commands of ``trio-raft`` in this process."""

import io
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout

import attrs

from tests.emergencies import claims, messages
from trio_raft.__main__ import main


@attrs.frozen
class Outcome:
    has_worked: bool
    output: str


def run_tool(story, home, *words, writes=False):
    """The tool may change the files in ``home`` only if it ``writes``, and works."""
    before = claims.checksums_in(home)
    output = io.StringIO()
    # In a thread, because a command may run Trio itself.  Virtual time stands still meanwhile.
    with redirect_stdout(output), redirect_stderr(output), ThreadPoolExecutor(1) as thread:
        status = thread.submit(main, [str(word) for word in words]).result()
    text = output.getvalue()
    line = " ".join(map(str, words))
    story.note(f"trio-raft {line}: {text.strip() if status else 'done'}", count=f"{words[0]}: exit status {status}")
    assert not messages.BUG.search(text), text
    if status or not writes:
        changed = claims.changes(before, claims.checksums_in(home))
        assert not changed, f"the tool has changed {changed}"
    return Outcome(status == 0, text)
