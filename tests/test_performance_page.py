"""The tables of speed agree with themselves, and the README's with those of the manual."""

import re

from tests.support.manual import DOCS, section

PAGE = (DOCS / "performance.md").read_text(encoding="utf-8")
FURTHER = section("../benchmarks/README", "Further figures")

RATE = r"\| ([\d,]+) "
RATIO = r"\| (\d+\.\d+) "


def test_two_rates_give_their_ratio():
    rows = re.findall(f"{RATE}{RATE}{RATIO}", PAGE + section("../README", "Speed") + FURTHER)
    assert rows
    for ours, theirs, ratio in rows:
        quotient = int(ours.replace(",", "")) / int(theirs.replace(",", ""))
        decimals = len(ratio.partition(".")[2])
        assert f"{quotient:.{decimals}f}" == ratio, (ours, theirs)


def test_the_readme_quotes_the_manual():
    speed = section("../README", "Speed")
    quoted = re.findall(f"{RATE}{RATE}{RATIO}", speed)
    assert len(quoted) == speed.count("\n| ") - 1
    assert set(quoted) <= set(re.findall(f"{RATE}{RATE}{RATIO}", PAGE))
