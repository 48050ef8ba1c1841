"""The last line of a child's log names the error that ended the child."""

import traceback

import pytest

from cluster_demo.processes import last_line

ERROR = ValueError("the cause")


@pytest.mark.parametrize("error", [ERROR, ExceptionGroup("outer", [ExceptionGroup("inner", [ERROR])])], ids=repr)
def test_last_line_names_the_error(tmp_path, error):
    log = tmp_path / "child.log"
    log.write_text("".join(traceback.format_exception(error)))
    assert last_line(log) == "ValueError: the cause"
