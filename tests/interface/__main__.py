"""Compares the public interface with that of the last release, with griffe: python -m tests.interface

Needs the git history.  The exit status is 1 unless accepted.toml lists exactly the breaks, each with its upgrade step.
"""

import subprocess
import sys
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path

import griffe

from tests.support.releases import LAST, LAST_NUMBER, ROOT, NoHistory, directory_of

HERE = Path(__file__).resolve().parent


def interface(directory):
    stub = subprocess.check_output([sys.executable, HERE / "describe.py", directory], text=True, timeout=300)
    return griffe.visit("api", Path("api.py"), stub)


def released(commit):
    try:
        return interface(directory_of(commit))
    except NoHistory as error:
        sys.exit(str(error))


def breaks(old, new):
    found = set()
    for each in griffe.find_breaking_changes(old, new):
        parameters = [value for value in (each.old_value, each.new_value) if isinstance(value, griffe.Parameter)]
        place = each.obj.path.removeprefix("api.") + (f"({parameters[0].name})" if parameters else "")
        found.add(f"{place}: {each.kind.value}")
    # A removed function takes its mark as sync or async along, which is no second break.
    return found - {each.replace(": ", f"_is_{style}: ") for each in found for style in ("sync", "async")}


def main():
    steps = tomllib.loads((HERE / "accepted.toml").read_text(encoding="utf-8"))
    found = breaks(released(LAST), interface(ROOT))
    unlisted = set(found)
    problems = []
    print(f"Intended breaks since {LAST_NUMBER}, and their upgrade steps:")
    for pattern, step in steps.items():
        matches = {each for each in found if fnmatchcase(each, pattern)}
        unlisted -= matches
        print(*sorted(matches), f"    {step}", sep="\n")
        if not matches:
            problems.append(f"listed, but gone: {pattern}")
        if not step:
            problems.append(f"listed without a step: {pattern}")
    problems += [f"not listed: {each}" for each in sorted(unlisted)]
    print(f"{len(problems)} problems with tests/interface/accepted.toml", *problems, sep="\n  ")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
