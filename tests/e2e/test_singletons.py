"""Tests on real engines that a singleton stops before its successor starts, unlike a server without ports."""

import re
import time

import pytest

from tests.support.cli import command_line
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

COMPOSE = """
x-box: &box {image: "busybox:local", restart: always, stop_grace_period: 0s}
services:
  notes: {<<: *box, command: [httpd, -f, -vv, -p, "80"]}
  beat:
    <<: *box
    command: [sh, -c, "httpd -p 127.0.0.1:9000; COMMAND while sleep 0.2; do wget -q notes/beat-RELEASE; done"]
    stop_grace_period: 2s
  web:
    <<: *box
    command: [sh, -c, "httpd -p 8000; while sleep 0.2; do wget -q notes/web-RELEASE; done"]
    stop_grace_period: 2s
"""


def test_only_the_scheduler_stops_first_and_is_restored_after_a_failure(cluster, tmp_path):
    run, file = command_line(cluster, 1), tmp_path / "compose.yaml"

    def deploy(release, command=""):
        file.write_text(COMPOSE.replace("RELEASE", release).replace("COMMAND", command))
        return run("stack", "deploy", "singletons", "-f", str(file), "--timeout", "180")

    def read_releases(service):
        return "".join(
            re.findall(rf"/{service}-(\d)", run("logs", "-n", "singletons", "notes", "--tail", "9999").output)
        )

    for release in "12":
        deployed = deploy(release)
        assert deployed.exit_code == 0, deployed.output
        for service in ("beat", "web"):
            wait_until(lambda: release * 3 in read_releases(service), 60, f"requests of {service}")  # noqa: B023
    assert "21" not in read_releases("beat")
    strategies = {
        each["app_name"]: cluster.get(1, f"/deployments/{each['id']}")["strategy"].get("order")
        for each in cluster.get(1, "/deployments", namespace="singletons")["deployments"]
    }
    assert strategies == {"beat": "stop-first", "web": None}

    failed = deploy("3", "exit 1;")
    assert failed.exit_code == 1, failed.output
    count = len(read_releases("beat"))
    wait_until(lambda: read_releases("beat")[count:].startswith("2"), 60, "the old scheduler")
    assert run("stack", "rm", "singletons").exit_code == 0


SLOW = """
x-box: &box {image: "busybox:local", restart: always}
services:
  worker:
    <<: *box
    command: [sh, -c, 'trap "sleep TAKES; exit" TERM; sleep 9999 & wait']
    stop_grace_period: 30m
"""


@pytest.mark.soak
def test_a_worker_may_take_longer_to_stop_than_the_default_deadline(cluster, tmp_path):
    run, file = command_line(cluster, 1), tmp_path / "compose.yaml"
    for takes_s in (660, 0):
        file.write_text(SLOW.replace("TAKES", str(takes_s)))
        begun_s = time.monotonic()
        deployed = run("stack", "deploy", "slow", "-f", str(file), "--timeout", "30m")
        assert deployed.exit_code == 0, deployed.output
    assert time.monotonic() - begun_s >= 660, "the old worker was killed"
    assert run("stack", "rm", "slow").exit_code == 0
