"""Tests a rolling upgrade from 0.5.0, whose client drives deploys, while its CLI is deploying a stack."""

import json
import signal
import subprocess
import sys

import pytest

from consensus.log.feature_levels import LEVEL
from tests.support.cluster import Cluster, clean_environment
from tests.support.leaders import NOT_YET, wait_all_voting
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until

CURRENT = [sys.executable, "-m", "hivemind"]


def make_service(version, **more):
    common = {"image": "sleep:local", "pull_policy": "never", "command": ["sleep", "600"], "restart": "always"}
    return {**common, "environment": {"VERSION": str(version)}, **more}


@pytest.mark.soak
@pytest.mark.parametrize("client", ["survives", "is killed"])
def test_a_deploy_survives_the_upgrade_of_its_cluster(tmp_path, client):
    """A killed client's deploy has no row. The next one, although broken, must still leave one whole version."""
    released, ready = released_program(tmp_path / "released", RELEASES[5]), tmp_path / "ready"
    options = ["--preset", "local", "--lost-after", "30s"]
    with Cluster(data_dir=tmp_path / "cluster", options=options, program=released, executed=True) as cluster:
        wait_all_voting(cluster)

        def start_deploy(program, services):
            file = tmp_path / "compose.yaml"
            file.write_text(json.dumps({"services": services}))
            return subprocess.Popen(
                [*program, "stack", "deploy", "shop", "--file", str(file), "--timeout", "900"],
                env=clean_environment() | cluster.login_variables(3),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )

        def finish(process, code):
            output, _ = process.communicate(timeout=240)
            assert process.returncode == code, output

        def get(path):
            with cluster.client(1) as api:
                return api.get(f"/api{path}").raise_for_status().json()["data"]

        def list_versions():
            names = [each["name"] for each in get("/stacks/shop")["services"]]
            return {name: get(f"/apps/{name}?namespace=shop")["env"]["VERSION"] for name in names}

        finish(start_deploy(released, {"api": make_service(1), "web": make_service(1)}), 0)
        check = {"test": ["CMD", "test", "-e", str(ready)], "interval": "1s", "start_period": "900s"}
        with start_deploy(released, {"api": make_service(2), "front": make_service(2, healthcheck=check)}) as deploy:
            try:
                half = {"api": "2", "web": "1", "front": "2"}
                wait_until(lambda: list_versions() == half, 120, "the first stage", errors=NOT_YET)
                # That release's client gives up while its node restarts, unless it is not scheduled meanwhile.
                deploy.send_signal(signal.SIGSTOP if client == "survives" else signal.SIGKILL)
                for node in cluster.nodes:
                    assert node.sigterm() == 0
                    node.argv[: len(released)] = CURRENT
                    node.start()
                    wait_all_voting(cluster)
                wait_until(lambda: get("/cluster")["feature_level"] == LEVEL, 60, "the new level", errors=NOT_YET)
                assert list_versions() == half
                ready.touch()
                deploy.send_signal(signal.SIGCONT)
                finish(deploy, 0 if client == "survives" else -signal.SIGKILL)
            finally:
                deploy.kill()
        expected = {"api": "2", "front": "2"} if client == "survives" else {"api": "1", "web": "1"}
        broken = make_service(3, command=["false"], restart="no")
        finish(start_deploy(CURRENT, {"api": make_service(3), "other": broken}), 1)
        assert get("/stacks/shop")["last_deploy"]["status"] == "rolled_back"
        assert list_versions() == expected
        assert "state_differs" not in cluster.log_tails(100_000)
