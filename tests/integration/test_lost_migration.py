"""Tests that a migration runs once although its node's daemon is killed."""

import json

import pytest

from tests.support.cluster import Cluster
from tests.support.leaders import NOT_YET, leader, wait_all_voting
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_a_deploy_waits_for_the_killed_leader_that_runs_its_migration(tmp_path):
    runs, may_end, file = tmp_path / "runs", tmp_path / "may-end", tmp_path / "compose.yaml"
    with Cluster(data_dir=tmp_path / "cluster", options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        victim = leader(cluster)
        other = victim.number % 3 + 1
        common = {"image": "sleep:local", "pull_policy": "never"}
        script = f"echo run >> {runs}; until test -e {may_end}; do sleep 0.1; done"
        after = {"migrate": {"condition": "service_completed_successfully"}}
        web = {**common, "command": ["sleep", "600"], "restart": "always", "depends_on": after}
        # The migration starts on the leader, and could move to the other nodes afterwards.
        for node in cluster.nodes:
            if node is not victim:
                assert cluster.cli(other, "node", "maintenance", node.name).returncode == 0
        file.write_text(json.dumps({"services": {"migrate": {**common, "command": ["sh", "-c", script]}, "web": web}}))
        done = cluster.cli(other, "stack", "deploy", "shop", "--file", str(file), "--detach", "--atomic")
        assert done.returncode == 0, done.stderr

        def get(path):
            with cluster.client(other) as api:
                return api.get(f"/api{path}").raise_for_status().json()["data"]

        def describe_migration():
            return next(each for each in get("/stacks/shop/deploys/1")["services"] if each["name"] == "migrate")

        wait_until(lambda: get("/apps/migrate?namespace=shop")["running_replicas"], 60, "the migration", errors=NOT_YET)
        for node in cluster.nodes:
            if node is not victim:
                assert cluster.cli(other, "node", "activate", node.name).returncode == 0
        victim.kill9()
        wait_until(lambda: "is lost" in describe_migration()["message"], 60, "the loss of its node", errors=NOT_YET)
        may_end.touch()
        victim.start()
        done = cluster.cli(other, "stack", "wait", "shop")
        assert (done.returncode, runs.read_text()) == (0, "run\n"), done.stderr
