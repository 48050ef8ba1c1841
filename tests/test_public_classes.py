"""How the public classes present themselves."""

from typing import get_type_hints

import trio_raft


def test_classes_name_a_public_module():
    """No class shows a private module, and its annotations still resolve."""
    for name in trio_raft.__all__:
        if isinstance(value := getattr(trio_raft, name), type):
            assert "._" not in value.__module__, name
            get_type_hints(value)
