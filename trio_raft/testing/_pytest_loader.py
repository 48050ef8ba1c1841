"""Loads the pytest plugin without importing the packages that contain it.

pytest loads the plugin in every run, and a plain import would load the library and the simulator with it.  So this file
is installed outside the package, as ``_trio_raft_pytest`` (see pyproject.toml).
"""

import importlib.util
from pathlib import Path
from types import ModuleType


def _load() -> ModuleType:
    package = importlib.util.find_spec("trio_raft")
    if package is None or package.origin is None:
        raise ImportError("the files of trio_raft are missing: install it again")
    path = Path(package.origin).parent / "testing" / "_pytest.py"
    spec = importlib.util.spec_from_file_location("trio_raft.testing._pytest", path)
    if spec is None or spec.loader is None:
        raise ImportError(f"cannot load {path}")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


plugin = _load()
