"""A removed machine cannot come back with what it kept."""

from __future__ import annotations

import shutil
from pathlib import Path

import httpx2

from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until


def test_a_machine_that_is_locked_out_joins_only_with_the_new_token(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path, options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        stolen, old_token = cluster.node(3), cluster.join_token()
        with cluster.client(1) as client:
            login = client.post("/api/auth/login", json={"username": "admin", "password": cluster.admin_password})
            old_keys = client.get("/api/cluster/keys").json()["data"]["keys"]
        done = cluster.cli(1, "node", "rm", stolen.name, "--force")
        assert f"hivemind node rm {stolen.name} --rotate-keys" in done.stdout, done.stderr
        done = cluster.cli(1, "node", "rm", stolen.name, "--rotate-keys")
        assert done.returncode == 0, done.stdout + done.stderr

        headers = {"Authorization": f"Bearer {login.json()['data']['token']}"}
        assert httpx2.get(f"{cluster.node(1).url}/api/apps", headers=headers, trust_env=False).status_code == 401
        with cluster.client(2) as client:
            (key,) = client.get("/api/cluster/keys").json()["data"]["keys"]
        assert key["fingerprint"] != old_keys[0]["fingerprint"]

        stolen.stop()
        shutil.rmtree(stolen.data_dir)
        stolen.start()
        wait_until(lambda: not stolen.is_running(), 60, "the machine gives up")
        assert "the join token's secret is wrong" in stolen.log_tail()
        assert cluster.join_token() != old_token
        (tmp_path / "join-token").write_text(cluster.join_token())
        stolen.start()
        cluster.wait_ready([1, 2, 3])
