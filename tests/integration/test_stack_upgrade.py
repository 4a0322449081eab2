"""Tests that stacks that version 0.6.0 left rolled back or mid-deploy survive a rolling upgrade."""

import sys

import pytest
import yaml

from consensus.log.feature_levels import LEVEL
from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.soak


def test_no_container_restarts_and_no_migration_runs_twice(tmp_path):
    program, log, gate = released_program(tmp_path / "released", RELEASES[6]), tmp_path / "log", tmp_path / "gate"
    options = ["--lost-after", "60s"]
    with Cluster(data_dir=tmp_path / "cluster", options=options, program=program, executed=True) as cluster:
        wait_all_voting(cluster)

        def run(*words, status=0):
            done = cluster.cli(1, *words)
            assert done.returncode == status, done.stdout + done.stderr

        def get(path):
            with cluster.client(1) as client:
                return client.get(f"/api{path}").raise_for_status().json()["data"]

        def deploy(stack, version, script, *flags, status=0):
            common = {"image": "busybox:local", "pull_policy": "never", "environment": {"VERSION": str(version)}}
            services = {
                "migrate": common | {"command": ["sh", "-c", f"echo {stack}-{version} >>{log}; {script}"]},
                "web": common | {"command": ["sleep", "9999"]},
            }
            services["web"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
            (tmp_path / "compose.yaml").write_text(yaml.safe_dump({"services": services}))
            run("stack", "deploy", "-f", str(tmp_path / "compose.yaml"), stack, *flags, status=status)

        def list_running():
            found = (each for stack in ("kept", "busy") for each in get(f"/containers?namespace={stack}")["containers"])
            running = (each for each in found if each["status"] == "running")
            return sorted((each["id"], each["started_at"], each["restart_count"]) for each in running)

        deploy("kept", 1, "true")
        deploy("kept", 2, "false", status=1)
        deploy("busy", 1, "true")
        deploy("busy", 2, f"until [ -e {gate} ]; do sleep 1; done", "--detach", "--atomic")
        wait_until(lambda: len(list_running()) == 3, 60, "the migration")
        before = list_running()

        for node in cluster.nodes:
            assert node.sigterm() == 0
            node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
            node.start()
            wait_all_voting(cluster)
        wait_until(lambda: get("/cluster")["feature_level"] == LEVEL, 120, "the new feature level")
        assert list_running() == before

        gate.touch()
        run("stack", "wait", "busy")
        assert log.read_text().split() == ["kept-1", "kept-2", "busy-1", "busy-2"]
        assert set(before) & set(list_running())

        # The rejected migration is no part of the stack any more.
        run("stack", "stop", "kept")
        run("stack", "start", "kept")
        wait_until(lambda: len(log.read_text().split()) == 5, 60, "the current deploy's migration")
        assert log.read_text().split()[4] == "kept-1"
