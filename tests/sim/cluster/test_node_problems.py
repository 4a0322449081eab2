"""Tests alerts about failures that a daemon keeps retrying."""

import json
import time

import pytest

from runtime.supervision import problems
from runtime.volumes.pool import scrub
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_a_persistent_failure_raises_an_alert_until_it_ends(simulate, monkeypatch):
    monkeypatch.setattr(problems, "PERSISTENT_AFTER_S", 30.0)
    monkeypatch.setattr(problems, "_ATTEMPT_S", 15.0)
    cluster = simulate(nodes=1, seed=1)
    name = cluster.node(1).name
    for command in ("volume create data --pooled", "run --name db -v data:/data sleeper sleep 9999"):
        assert cluster.cli(1, *command.split()).returncode == 0

    def list_alerts():
        return {each["id"]: each["message"] for each in json.loads(cluster.cli(1, "alert", "ls", "-o", "json").stdout)}

    def fail(root):
        raise OSError("no counters")

    with monkeypatch.context() as patch:
        patch.setattr(scrub, "count_device_errors", fail)
        time.sleep(25)
        assert not list_alerts()
        message = wait_until(list_alerts, 40, "the alert", poll_s=5)[f"node-problem.{name}.pool-not-checked"]
    assert message.startswith(f"node {name} cannot check its storage pool for damage (no counters): check `dmesg`")
    wait_until(lambda: not list_alerts(), 40, "its end", poll_s=5)
