"""Compares the public interface with that of the last release, with griffe: python -m tests.interface

Needs the git history.  The exit status is 1 unless accepted.toml lists exactly the breaks, each with its upgrade step.
"""

import subprocess
import sys
import tomllib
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
    for found in griffe.find_breaking_changes(old, new):
        parameters = [each for each in (found.old_value, found.new_value) if isinstance(each, griffe.Parameter)]
        place = found.obj.path.removeprefix("api.") + (f"({parameters[0].name})" if parameters else "")
        yield f"{place}: {found.kind.value}"


def main():
    steps = tomllib.loads((HERE / "accepted.toml").read_text(encoding="utf-8"))
    found = set(breaks(released(LAST), interface(ROOT)))
    problems = [f'mend it, or list it with its upgrade step: "{each}" = ""' for each in found if not steps.get(each)]
    problems += [f"listed, but gone: {each}" for each in steps.keys() - found]
    print(f"Intended breaks since {LAST_NUMBER}:")
    for each in sorted(found & steps.keys()):
        print(f"  {each}\n    {steps[each]}")
    print(f"{len(problems)} problems with accepted.toml", *sorted(problems), sep="\n  ")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
