"""Tests deploying a project folder that contains a live SQLite database, from the CLI to the running service."""

import json
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OPEN = "import os, signal, sqlite3, time; db = sqlite3.connect('data/app.db', isolation_level=None)\n"
SERVE = f"""{OPEN}
signal.signal(signal.SIGTERM, lambda *_: (db.execute("insert into t values ('stop')"), os._exit(0)))
db.execute("insert into t values ('start')")
while True:
    time.sleep(600)
"""


@pytest.mark.guarantee
def test_only_a_deploy_that_names_the_database_replaces_it(tmp_path, monkeypatch):
    (data := tmp_path / "lite/data").mkdir(parents=True)
    monkeypatch.chdir(data.parent)
    web = {"image": "python", "command": [sys.executable, "-c", SERVE], "volumes": ["./data:/data"]}
    (data.parent / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    (data / "settings.ini").write_text("one")
    with closing(sqlite3.connect(data / "app.db")) as db:
        db.executescript("pragma journal_mode=wal; create table t(x)")

    with Cluster(nodes=2, data_dir=tmp_path / "cluster") as cluster:

        def run(*words):
            done = command_line(cluster, 2)(*words)
            assert done.exit_code == 0, done.output
            return done.output

        def wait_for(expected):
            code = OPEN + "print(open('data/settings.ini').read(), *(x for x, in db.execute('select x from t')))"

            def read():
                return cluster.cli(1, "exec", "lite/web", "--", sys.executable, "-c", code).stdout.strip()

            wait_until(lambda: read() == expected, 60, read, poll_s=0.3)

        run("stack", "deploy")
        wait_for("one start")
        subprocess.run(
            [sys.executable, "-c", OPEN + "db.execute(\"insert into t values ('test')\"); os._exit(0)"], check=True
        )
        (data / "settings.ini").write_text("two")
        warning = "skipping ./data/app.db-shm, ./data/app.db-wal: containers use the database ./data/app.db (SQLite)"
        assert warning in run("stack", "diff")
        said = run("stack", "deploy", "--overwrite", "data")
        assert warning in said
        wait_for("two start")

        run(*shlex.split(re.findall(r"`hivemind (stack deploy .*?)`", said)[0]))
        wait_for("two test start")
        assert "all others stay" in run("volume", "undo", "data", "-n", "lite")
        wait_for("two start stop start")
        first = next(line for line in run("volume", "kept", "ls", "-n", "lite").splitlines() if "its folder" in line)
        run("volume", "undo", "data", "-n", "lite", "--kept-copy", first.split()[0])
        wait_for("one start stop start stop start")
