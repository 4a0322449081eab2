"""Tests the alerts about failed jobs, backups and database nodes, and that their suggested commands work."""

import json
import re
import shlex
import time

import pytest

from tests.hivemind.manual.parsing import find_usage_error, lenient
from tests.support.apps import deploy
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DB = {"name": "db", "namespace": "shop", "image": "db", "replicas": 1, "command": ["sleep", "9999"]}
MOUNT = {"volumes": [{"name": "data", "mount_path": "/data"}]}


def list_commands(text):
    """Return the commands in a message. Each must parse, and name the namespace unless it is cluster-wide."""
    commands = [shlex.split(each) for each in re.findall(r"`hivemind ([^`]+)`", text)]
    with lenient():
        for words in commands:
            assert find_usage_error(words) is None, words
            assert words[0] in ("node", "help") or words[:2] == ["backup", "init"] or "shop" in words, words
    return commands


def list_alerts(cluster, number=1):
    with cluster.client(number) as client:
        return {alert["id"]: alert for alert in client.get("/api/alerts").json()["data"]["alerts"]}


def run_cli(cluster, number, *words):
    done = cluster.cli(number, *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("end", ["success", "deletion"])
def test_a_failing_job_has_an_alert_until_it_ends(simulate, end):
    async def dump(process):
        process.print("connecting")
        process.print("password authentication failed", "stderr")
        return 2

    cluster = simulate(nodes=1, programs={"dump": dump})
    run_cli(
        cluster,
        1,
        "job",
        "create",
        "-n",
        "shop",
        "--name",
        "dump",
        "--image",
        "x",
        "--schedule",
        "@yearly",
        "--",
        "dump",
    )
    run_cli(cluster, 1, "job", "run", "dump", "-n", "shop")
    (alert,) = wait_until(lambda: list_alerts(cluster), 30, poll_s=1).values()
    assert (alert["kind"], alert["namespace"]) == ("job-failed", "shop")
    assert "exited with code 2" in alert["message"]
    assert alert["message"].endswith("Last lines: connecting | password authentication failed")
    logs, _ = list_commands(alert["message"])
    assert "authentication" in run_cli(cluster, 1, *logs)
    if end == "success":
        run_cli(cluster, 1, "job", "update", "dump", "-n", "shop", "--", "true")
        run_cli(cluster, 1, "job", "run", "dump", "-n", "shop")
    else:
        run_cli(cluster, 1, "job", "delete", "dump", "-n", "shop")
    wait_until(lambda: not list_alerts(cluster), 5)


def test_a_failed_backup_and_a_full_volume_suggest_the_next_step(simulate, tmp_path):
    async def fill(process):
        process.print("PANIC: could not write to file: No space left on device", "stderr")
        return 1

    cluster = simulate(nodes=1, programs={"fill": fill})
    deploy(cluster, 1, {**DB, **MOUNT, "command": ["fill"]}, running=False)
    wait_until(lambda: list_alerts(cluster), 30, poll_s=1)
    assert "`hivemind logs db -n shop`" in run_cli(cluster, 1, "status")
    problems = run_cli(cluster, 1, "app", "info", "db")
    assert "a volume or a disk is full" in " ".join(problems.split())

    target = ("--schedule", "@yearly", "--directory", str(tmp_path / "unmounted"))
    run_cli(cluster, 1, "volume", "backup-schedule", "create", "nightly", "-n", "shop", "--volume", "data", *target)
    run_cli(cluster, 1, "volume", "backup-schedule", "run", "nightly", "-n", "shop")
    alert = wait_until(lambda: list_alerts(cluster).get("backup-failed.nightly-IN-shop"), 30, poll_s=1)
    assert [words[:3] for words in list_commands(alert["message"])] == [["volume", "backup-schedule", "run"]]


def test_a_database_on_a_drained_and_powered_off_node_gets_a_suggested_command_that_works(simulate):
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    home, door = followers(cluster)[0], leader(cluster).number
    run_cli(cluster, door, "volume", "create", "data", "-n", "shop", "--node", home.name)
    deploy(cluster, door, {**DB, **MOUNT}, running=False)

    def get_app():
        return json.loads(run_cli(cluster, door, "app", "info", "db", "-n", "shop", "-o", "json"))

    wait_until(lambda: get_app()["status"] == "running", 30, poll_s=1)
    said = run_cli(cluster, door, "node", "drain", home.name)
    assert f"the data of volume data is on node {home.name}, which is drained" in said
    assert [words[:2] for words in list_commands(said)] == [
        ["node", "activate"],
        ["stop", "db"],
        ["volume", "move"],
        ["start", "db"],
    ]
    time.sleep(10)
    assert list_alerts(cluster, door) == {}
    counts = json.loads(run_cli(cluster, door, "status", "-o", "json"))["components"]["containers"]
    assert (counts["status"], counts["total"], counts["unhealthy"]) == ("healthy", 1, 0)

    home.kill9()
    cause = f"the data of volume data is on node {home.name}, which is down"
    wait_until(lambda: cause in str(list_alerts(cluster, door).get("app-failing.db-IN-shop")), 30, poll_s=1)
    assert get_app()["status"] == "failed"
    for words in (["status"], ["alert", "ls"], ["app", "info", "db"], ["ps"]):
        said = " ".join(run_cli(cluster, door, *words).split())
        assert cause in said
        assert ["node", "activate", home.name] in list_commands(said)
        assert ["volume", "restore", "data", "FILE", "-n", "shop"] in list_commands(said)
        assert "app update" not in said

    home.start()
    wait_until(lambda: "which is drained" in str(list_alerts(cluster, door)), 30, poll_s=1)
    run_cli(cluster, door, "node", "activate", home.name)
    wait_until(lambda: get_app()["status"] == "running" and not list_alerts(cluster, door), 30, poll_s=1)
