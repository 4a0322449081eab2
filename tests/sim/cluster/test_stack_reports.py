"""Tests that `stack info` and `stack wait` report the current data scan and build."""

import time

import pytest
import trio

from api.deploy_engine.check import writable_layer_data
from tests.sim.cluster import test_build_method
from tests.sim.cluster.test_build_method import write_files
from tests.support.simulated.engine import SimulatedEngine

pytestmark = pytest.mark.slow
stack = test_build_method.stack


def test_stack_info_waits_for_a_slow_scan_or_says_that_it_has_not_finished(stack, monkeypatch):
    scan = {"duration_s": 5, "changes": {}}

    async def list_changes(engine, engine_id):
        await trio.sleep(scan["duration_s"])
        return scan["changes"]

    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    stack.deploy(write_files("dockerfile"))
    assert "outside" not in stack.run("stack", "info", stack.name)
    scan["duration_s"] = 30
    assert "web was not checked for data outside its volumes" in stack.run("stack", "info", stack.name)
    time.sleep(30)  # simulated
    scan.update(duration_s=5, changes={"/app": False, "/app/uploads": True, "/app/uploads/photo.jpg": True})
    assert "web has uploads in /app/uploads outside a volume" in stack.run("stack", "info", stack.name)


def test_stack_wait_reports_the_newest_build_and_not_the_deploy_before_it(stack):
    def push(files):
        stack.repository.push(files)
        stack.run("pipeline", "trigger", stack.name, "-n", stack.name)

    stack.deploy(write_files("compose", "old"))
    push({"docker-compose.yml": "services: 1"})
    report = stack.run("stack", "wait", stack.name, fails=True)
    assert "the newest build of stack shop has the status failed" in report
    assert "exited with code 1" in stack.run(*report.split("`")[1].split()[1:])
    assert "Deploy 1 of stack shop succeeded" in stack.run("stack", "wait", stack.name, "--deploy", "1")
    push(write_files("compose", "new"))
    assert "Deploy 2 of stack shop succeeded" in stack.run("stack", "wait", stack.name)
    assert stack.list_services() == ["new"]
