"""Imports programs from files that a test writes, as a deploy brings them."""

import importlib
import sys
import textwrap
from itertools import count

import pytest


@pytest.fixture
def load(tmp_path):
    """A function that imports the module ``shop`` anew from these sources, by path, and returns its class ``App``."""
    folders = (tmp_path / f"release{number}" for number in count())

    def load(shop, others=(), *, libraries=()):
        folder = next(folders)
        roots = folder, folder / "site-packages"
        for root, files in zip(roots, [{"shop.py": shop, **dict(others)}, dict(libraries)], strict=True):
            for name, source in files.items():
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_bytes(source if isinstance(source, bytes) else textwrap.dedent(source).encode())
        forget()
        sys.path[:0] = map(str, roots)
        return importlib.import_module("shop").App

    def forget():
        sys.path[:] = [each for each in sys.path if not each.startswith(str(tmp_path))]
        for name in [each for each in sys.modules if each.partition(".")[0] in ("shop", "rules", "pricing", "bundled")]:
            del sys.modules[name]
        importlib.invalidate_caches()

    yield load
    forget()
