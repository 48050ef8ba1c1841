"""Run the units of examples/deploy under real systemd, by the manual's commands.

exit status: 0    every step passed
             1    a step failed
             2    wrong arguments
             77   this machine cannot run the hosts; the last line says why
             130  interrupted
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.systemd import clusters, starts
from tests.systemd.host import DoesNotBoot, Host, boot, replace
from tests.systemd.image import build_image
from tests.systemd.machine import check_machine, isolate
from tests.systemd.manual import install_package
from tests.systemd.outcomes import SKIPPED, Failed, Unavailable

RELEASES = ("bookworm", "trixie")


def main():
    options = parse_arguments()
    began = time.monotonic()
    step = "this machine"
    try:
        check_machine()
        with tempfile.TemporaryDirectory(prefix="trio-raft-hosts-") as work, ExitStack() as cleanup:
            for step in all_steps(Path(work), options, cleanup):
                say(f"{time.monotonic() - began:4.0f} s  {step}")
    except Unavailable as error:
        say(f"skipped: {' '.join(str(error).split())}")
        return SKIPPED
    except (Failed, subprocess.TimeoutExpired) as error:
        say(f"FAILS: {step}: {error}")
        return 1
    except KeyboardInterrupt:
        return 130
    say(f"{time.monotonic() - began:4.0f} s  OK")
    return 0


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="python -m tests.systemd", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("releases", nargs="*", metavar="RELEASE", help=f"of Debian; default: {' and '.join(RELEASES)}")
    parser.add_argument("--short", action="store_true", help="only the installation, starts and the journal")
    parser.add_argument("--cache", type=Path, metavar="DIR", help="keep Debian's files there, and use them again")
    options = parser.parse_args()
    if unknown := [name for name in options.releases if name not in RELEASES]:
        parser.error(f"unknown release {', '.join(unknown)}. Known: {', '.join(RELEASES)}")
    return options


def all_steps(work, options, cleanup):
    """Yield the name of each step, and then take it."""
    hosts_of = {
        release: [Host(number, work / release) for number in (1, 2, 3)] for release in options.releases or RELEASES
    }
    for release in hosts_of:
        yield f"{release}: the image"
        (work / release).mkdir()
        build_image(work / release / "image", release, options.cache)
    isolate()
    for release, hosts in hosts_of.items():
        for host in hosts:
            cleanup.callback(host.destroy)
        try:
            for step in steps_on(hosts, short=options.short):
                yield f"{release}: {step}"
        except (Failed, subprocess.TimeoutExpired):
            say_journals(hosts)
            raise
        # The next release's hosts have the same names.
        cleanup.close()


def steps_on(hosts, *, short):
    n1 = hosts[0]
    yield "the first boot"
    n1.create()
    try:
        boot([n1])
    except DoesNotBoot as error:
        raise Unavailable(f"systemd-nspawn cannot run a plain Debian here: {error}") from None
    yield "the installation"
    install_package(n1)
    if short:
        yield from starts.first_steps(n1)
        return
    # The installation is the same on each host, so the others are copies.
    n1.become_image()
    replace([n1])
    yield from starts.first_steps(n1)
    yield from starts.further_steps(n1)
    yield from clusters.store_steps(hosts)
    yield from clusters.recovery_steps(hosts)
    yield from clusters.growth_steps(hosts)
    yield from clusters.database_steps(hosts)
    yield from clusters.counter_steps(hosts)


def say_journals(hosts):
    for host in hosts:
        if host.is_on():
            say(f"-- the journal of {host.name}\n{host.attempt('journalctl --lines=40').stdout}")


def say(line):
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    # The hosts have sessions of their own, so this process must stop them.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    os.umask(0o022)
    sys.exit(main())
