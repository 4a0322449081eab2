"""Tests that a CA rotation locks no node out, and preserves what depends on the original CA."""

import shutil
from pathlib import Path

import pytest

from hivemind.peer.identity import Identity
from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster


@pytest.mark.slow
def test_a_rotation_waits_for_all_nodes_and_new_ones_join_after_it(tmp_path: Path) -> None:
    with SimulatedCluster(data_dir=tmp_path, options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        away, before = cluster.node(3), Identity.load(cluster.node(1).data_dir).ca_pems
        pipeline = {"name": "web", "repository_url": "https://git.test/a/b"}
        with cluster.client(1) as client:
            client.post("/api/cicd/pipelines", json=pipeline).raise_for_status()
            hook = client.post("/api/cicd/pipelines/web/webhook").json()["data"]
        away.stop()
        done = cluster.cli(1, "cluster", "rotate-ca")
        assert (done.returncode != 0, away.name in done.stderr) == (True, True)
        assert Identity.load(cluster.node(1).data_dir).ca_pems == before

        assert cluster.cli(1, "node", "rm", away.name, "--force", "--rotate-keys").returncode == 0
        done = cluster.cli(2, "cluster", "rotate-ca")
        assert done.returncode == 0, done.stderr
        assert cluster.cli(1, "cluster", "rotate-secrets-key").returncode == 0
        with cluster.client(2) as client:
            answer = client.post(hook["path"], json={}, headers={"X-Gitlab-Token": hook["secret"]})
        assert answer.status_code == 202, answer.text

        shutil.rmtree(away.data_dir)
        (tmp_path / "join-token").write_text(cluster.join_token())
        away.start()
        cluster.wait_ready([1, 2, 3])
        # It has replayed the log from before the rotation.
        assert Identity.load(away.data_dir).ca_pems == Identity.load(cluster.node(1).data_dir).ca_pems != before
