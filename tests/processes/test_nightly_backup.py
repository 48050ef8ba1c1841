"""The nightly backup of examples/deploy, installed and restored with the commands of the deployment guide.

Only paths change, and a shell function stands in for systemctl. restic writes to a local repository.
"""

import configparser
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import date, timedelta
from pathlib import Path

import pytest

import trio_raft
import trio_raft.sync
from tests.etcd.programs import missing
from tests.processes.deployed import DEPLOY
from tests.processes.programs import ROOT, TIMEOUT_SECONDS
from tests.support.manual import blocks
from tests.support.ports import held_ports

INSTALL, ENABLE, RESTORE = blocks("deployment", "A nightly backup", "sh")
LOAD_SETTINGS = ENABLE.splitlines()[0]
BACK_UP = "systemctl start trio-raft-backup"


class Notes(trio_raft.ReplicatedSQLite):
    migrations = ("create table notes (text text)",)

    @trio_raft.command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes values (?)", (text,))

    @trio_raft.query
    def texts(self) -> list[str]:
        return [text for (text,) in self.db.execute("select text from notes order by rowid")]


class Host:
    """A machine with the guide's files installed, whose root is a directory. Its /var/cache is a symlink."""

    def __init__(self, root):
        self.root = root
        self.data = root / "var/lib/trio-raft"
        self.metrics = root / "var/lib/prometheus/node-exporter/trio-raft-backup.prom"
        self.units = root / "etc/systemd/system"
        programs = root / "opt/trio-raft/bin"
        for directory in (self.metrics.parent, self.units, programs, root / "disk"):
            directory.mkdir(parents=True)
        (root / "var/cache").symlink_to(root / "disk")
        (programs / "trio-raft").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m trio_raft "$@"\n')
        (programs / "trio-raft").chmod(0o755)
        for file in shutil.copytree(DEPLOY / "backup", root / "examples/deploy/backup").iterdir():
            file.write_text(self._translate(file.read_text()))
        self.run(INSTALL)
        self.configure(RESTIC_REPOSITORY=root / "repository", RESTIC_PASSWORD="two $words")

    def configure(self, **settings):
        file = self.root / "etc/trio-raft/backup.env"
        for name, value in settings.items():
            file.write_text(re.sub(rf"(?m)^{name}=.*", f"{name}='{value}'", file.read_text()))

    def run(self, commands, *, succeeds=True):
        """Run shell commands without the user's variables, which could name a real repository."""
        done = subprocess.run(
            ["sh", "-ec", self._translate(systemctl() + commands)],
            cwd=self.root,
            env={"PATH": os.environ["PATH"], "HOME": str(self.root), "PYTHONPATH": str(ROOT)},
            input="",
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT_SECONDS,
        )
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done

    def restic(self, arguments):
        return self.run(f"{LOAD_SETTINGS}; restic {arguments}").stdout

    def backups(self):
        """The ids in the repository. Asking restic would cost half a second of key derivation."""
        return {file.name for file in (self.root / "repository/snapshots").iterdir()}

    @contextmanager
    def node(self, cluster_id):
        """Run a cluster of one node. Its data is lost afterwards."""
        with held_ports() as [port]:
            members = {"n1": f"127.0.0.1:{port}"}
            config = trio_raft.Config(node_id="n1", cluster_id=cluster_id, members=members, data_directory=self.data)
            with trio_raft.sync.open_node(config, Notes(self.root / "notes.db")) as node:
                node.wait_leader()
                yield node
        self.run("rm -r var/lib/trio-raft notes.db*")

    def _translate(self, text):
        """Use this host's root directory, and our own user for the node's."""
        text = text.replace("-o trio-raft -g trio-raft ", "").replace("runuser -u trio-raft -- ", "")
        return re.sub(r"(?<![\w/])/(etc|opt|var)/", rf"{self.root}/\1/", text)


def systemctl():
    """A shell function whose ``start`` runs the service's command, and whose ``enable`` only looks for the unit."""
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(DEPLOY / "backup/trio-raft-backup.service")
    service = unit["Service"]
    return f"""systemctl() (
        if [ "$1" = enable ]; then exec test -f "/etc/systemd/system/$3"; fi
        test -f "/etc/systemd/system/$2.service"
        ln -sf "$(command -v restic)" /opt/trio-raft/bin/
        umask {service["UMask"]}
        mkdir -p /var/cache/{service["CacheDirectory"]}
        set -a
        {service["Environment"]}
        . {service["EnvironmentFile"]}
        {service["ExecStart"]}
    )
    """


def need(program):
    if shutil.which(program) is None:
        missing(f"the program {program}")


@pytest.fixture
def host(tmp_path):
    if sys.platform != "linux":
        pytest.skip("the guide's commands are for Linux")
    return Host(tmp_path)


@pytest.mark.soak
def test_new_cluster_has_the_rows_of_each_backup_of_the_day(host):
    """The repository's latest snapshot is of other files."""
    need("restic")
    with host.node("app") as node:
        node.propose(Notes.add("tea"))
        host.run(ENABLE)
        [earlier] = host.backups()
        node.propose(Notes.add("café"))
        started = int(time.time())
        host.run(BACK_UP)
    name, seconds = host.metrics.read_text().splitlines()[-1].split()
    assert name == "trio_raft_backup_timestamp_seconds"
    assert started <= int(seconds) <= time.time()
    assert host.metrics.stat().st_mode & 0o777 == 0o644

    host.restic("backup --tag trio-raft examples")
    shutil.rmtree(host.root / "disk")
    for backup, texts in [("latest", ["tea", "café"]), (earlier, ["tea"])]:
        host.run(RESTORE.replace("latest", backup))
        with host.node("app-2") as node:
            assert node.query(Notes.texts()) == texts


@pytest.mark.soak
def test_an_empty_cluster_replaces_no_backup_until_the_operator_says_so(host):
    """Neither on the old host, nor on a new one, which lacks the last file."""
    need("restic")
    with host.node("app") as node:
        node.propose(Notes.add("tea"))
        host.run(ENABLE)
    good = host.backups()
    with host.node("app"):
        for step in ("true", 'rm "$BACKUP_FILE"'):
            assert "move the file away" in host.run(f"{LOAD_SETTINGS}; {step}; {BACK_UP}", succeeds=False).stderr
            assert host.backups() == good
        keep_new = 'mv "$BACKUP_FILE" old; /opt/trio-raft/bin/trio-raft backup "$BACKUP_FILE" -d "$DATA_DIRECTORY"'
        host.run(f"{LOAD_SETTINGS}; {keep_new}; {BACK_UP}")
    assert host.backups() > good


@pytest.mark.soak
def test_only_a_stored_backup_removes_old_ones_and_sets_the_time(host):
    """Of three backups of a day long ago, the second is due. Some versions of restic keep the oldest."""
    need("restic")
    host.restic("init")
    host.run(f'{LOAD_SETTINGS}; mkdir disk/trio-raft-backup; echo old >"$BACKUP_FILE"')
    host.restic('backup --tag trio-raft --time "2020-01-01 01:00:00" "$BACKUP_FILE"')
    oldest = host.backups()
    host.restic('backup --tag trio-raft --time "2020-01-01 02:00:00" "$BACKUP_FILE"')
    [due] = host.backups() - oldest
    host.restic('backup --tag trio-raft --time "2020-01-01 03:00:00" "$BACKUP_FILE"')
    host.metrics.write_text("old")
    before = host.backups()

    assert str(host.data) in host.run(BACK_UP, succeeds=False).stderr
    assert (host.backups(), host.metrics.read_text()) == (before, "old")

    with host.node("app"):
        # Of restic's commands, only backup fails, because it cannot create its temporary files.
        assert "absent" in host.run(f"export TMPDIR=absent; {BACK_UP}", succeeds=False).stderr
        assert (host.backups(), host.metrics.read_text()) == (before, "old")
        host.configure(BACKUP_FILE="./var/cache//trio-raft-backup/app.snapshot")
        host.run(BACK_UP)
    assert before - host.backups() - oldest == {due}
    assert host.metrics.read_text() != "old"


@pytest.mark.soak
def test_seven_daily_and_four_weekly_backups_stay(host):
    """Today's backup counts as one of each. Backups of other files all stay."""
    need("restic")
    sunday = date(2020, 3, 29)
    kept = [str(sunday - timedelta(days)) for days in (0, 1, 2, 3, 4, 5, 7, 14)]
    due = [str(sunday - timedelta(days)) for days in (6, 8, 21)]
    with host.node("app"):
        host.run(ENABLE)
        for day in kept + due:
            host.restic(f'backup --tag trio-raft --time "{day} 04:00:00" "$BACKUP_FILE"')
        for hour in range(3):
            host.restic(f'backup --tag trio-raft --time "2019-01-01 0{hour}:00:00" examples')
        host.run(BACK_UP)
    days = sorted(backup["time"][:10] for backup in json.loads(host.restic("snapshots --json")))
    assert days[:-2] == ["2019-01-01"] * 3 + sorted(kept)


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [("data file", "usage:"), ("data link metrics", "is a symlink"), ("data absent/file metrics", "absent")],
)
def test_script_refuses_wrong_arguments(host, arguments, cause):
    (host.root / "link").symlink_to("file")
    assert cause in host.run(f"/opt/trio-raft/bin/backup.sh {arguments}", succeeds=False).stderr


def test_systemd_accepts_the_units(host):
    """It only warns about some mistakes, and also reports on the machine's own units."""
    need("systemd-analyze")
    assert {unit.suffix for unit in host.units.iterdir()} == {".service", ".timer"}
    assert "trio-raft-backup" not in host.run("systemd-analyze verify /etc/systemd/system/*").stderr


def test_alert_fires_without_a_recent_backup():
    need("promtool")
    cases = Path(__file__).with_name("backup_alerts_test.yml")
    subprocess.run(["promtool", "test", "rules", cases], check=True, timeout=TIMEOUT_SECONDS)
