"""Tests that a removed and locked-out machine cannot rejoin with its old credentials."""

import shutil
from pathlib import Path

import httpx2
import pytest
import trio

from hivemind.peer.identity import Identity
from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_machine_that_is_locked_out_joins_only_with_the_new_token(tmp_path: Path) -> None:
    with SimulatedCluster(data_dir=tmp_path, options=["--preset", "local"]) as cluster:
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
        assert (
            httpx2.get(f"{cluster.node(1).url}/api/apps", headers=headers, trust_env=False, verify=False).status_code
            == 401
        )
        with cluster.client(2) as client:
            (key,) = client.get("/api/cluster/keys").json()["data"]["keys"]
        assert key["fingerprint"] != old_keys[0]["fingerprint"]

        stolen.stop()
        shutil.rmtree(stolen.data_dir)
        stolen.start()
        assert stolen.wait(60) == 1
        assert "the join token's secret is wrong" in stolen.log_tail()
        assert cluster.join_token() != old_token
        (tmp_path / "join-token").write_text(cluster.join_token())
        stolen.start()
        cluster.wait_ready([1, 2, 3])


async def ignore_sigterm(process: Process) -> int:
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await process.ended.wait()
    return 0


@pytest.mark.parametrize("leads", [False, True])
def test_a_locked_out_machine_that_still_runs_does_not_get_the_new_keys(tmp_path: Path, leads: bool) -> None:
    """It fetched them on a connection from before its removal, while it waited for its containers to stop."""
    with SimulatedCluster(data_dir=tmp_path, options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        stolen = cluster.node(3)
        cluster.programs["slow"] = ignore_sigterm
        app = {"name": "slow", "image": "slow", "command": ["slow"], "mode": "global", "stop_grace_period": "3s"}
        with cluster.client(3) as client:
            client.post("/api/deploy", json=app).raise_for_status()
            wait_until(lambda: client.get("/api/apps/slow").json()["data"]["running_replicas"] == 3, 60)
        if leads:
            assert cluster.cli(1, "cluster", "transfer-leader", stolen.name).returncode == 0
        before = Identity.load(stolen.data_dir)
        done = cluster.cli(1, "node", "rm", stolen.name, "--force", "--rotate-keys")
        assert done.returncode == 0, done.stdout + done.stderr
        stolen.wait()
        kept, member = Identity.load(stolen.data_dir), Identity.load(cluster.node(1).data_dir)
        assert (kept.member_keys, kept.keyring) == (before.member_keys, before.keyring)
        assert member.member_key not in kept.member_keys
        assert member.keyring != kept.keyring
