"""Tests state divergence detection, leadership transfer, cluster backups and node removal."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from consensus import apply
from consensus.commands import DeployApp
from tests.support.apps import deploy, wait_running
from tests.support.leaders import NOT_YET, leader, status, wait_all_voting
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster, current_node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DIVERGING_APP = "odd"


@pytest.fixture(scope="module")
def cluster_with_diverging_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimulatedCluster]:
    """Three nodes, of which the third applies one command differently, as with a mixed version or bad memory."""
    cluster = SimulatedCluster(data_dir=tmp_path_factory.mktemp("odd"), options=["--preset", "local"])
    deploy_correctly = apply.get_handler(DeployApp)

    def deploy_differently(draft, command):
        outcome = deploy_correctly(draft, command)
        if command.spec.name == DIVERGING_APP and current_node.get(None) is cluster.node(3):
            draft.put_app(replace(draft.state.apps[DIVERGING_APP], generation=7))
        return outcome

    with cluster:
        cluster.replace_apply(DeployApp, deploy_differently)
        wait_all_voting(cluster)
        yield cluster


def generation(cluster: SimulatedCluster, number: int) -> Any:
    """The value that differs on the third node; None while the node does not answer."""
    with cluster.client(number) as client:
        answer = client.get(f"/api/apps/{DIVERGING_APP}")
        return answer.json()["data"]["generation"] if answer.status_code == 200 else None


def test_a_node_with_a_diverged_state_reports_it_and_resyncs_from_the_others(
    cluster_with_diverging_node: SimulatedCluster,
) -> None:
    with cluster_with_diverging_node.client(1) as client:
        body = {"name": DIVERGING_APP, "image": "hivemind/whoami", "replicas": 0}
        assert client.post("/api/deploy", json=body).status_code == 201
        before = generation(cluster_with_diverging_node, 1)
        wait_until(
            lambda: generation(cluster_with_diverging_node, 3) not in (None, before),
            30,
            "node 3 differs",
            errors=NOT_YET,
        )
        # The nodes compare their states about every hundred log entries.
        for number in range(110):
            labels = {"labels": {"round": str(number)}}
            assert (
                client.put(f"/api/nodes/{cluster_with_diverging_node.node(1).name}/labels", json=labels).status_code
                == 200
            )
    log = cluster_with_diverging_node.node(3).log
    wait_until(lambda: "state_replaced" in log.read_text(), 60, "node 3 took another's state")
    assert "state_differs" in log.read_text()
    wait_until(
        lambda: generation(cluster_with_diverging_node, 3) == before,
        30,
        "node 3 answers as node 1 does",
        errors=NOT_YET,
    )
    assert generation(cluster_with_diverging_node, 1) == generation(cluster_with_diverging_node, 2) == before
    assert (
        "state_replaced"
        not in cluster_with_diverging_node.node(1).log.read_text() + cluster_with_diverging_node.node(2).log.read_text()
    )
    assert cluster_with_diverging_node.node(3).is_running()


def test_leadership_is_transferred_on_request_and_by_maintenance(cluster_with_diverging_node: SimulatedCluster) -> None:
    before = leader(cluster_with_diverging_node)
    heir = next(node for node in cluster_with_diverging_node.nodes if node is not before)
    asked = next(node for node in cluster_with_diverging_node.nodes if node not in (before, heir))
    done = cluster_with_diverging_node.cli(asked.number, "cluster", "transfer-leader", heir.name)
    assert (done.returncode, done.stdout) == (0, f"Node {heir.name} is now the leader\n"), done.stderr
    assert leader(cluster_with_diverging_node) is heir
    with cluster_with_diverging_node.client(asked.number) as client:
        for node, code in ((heir.name, 409), ("nobody", 404)):
            assert client.post("/api/cluster/transfer-leader", json={"node": node}).status_code == code
        assert client.post(f"/api/nodes/{heir.name}/maintenance", json={"enable": True}).status_code == 200
        wait_until(
            lambda: leader(cluster_with_diverging_node) is not heir,
            20,
            "the node in maintenance leads no more",
            errors=NOT_YET,
        )
        assert client.post(f"/api/nodes/{heir.name}/maintenance", json={"enable": False}).status_code == 200


def test_a_backup_of_a_running_cluster_can_start_a_new_one(
    cluster_with_diverging_node: SimulatedCluster, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    with cluster_with_diverging_node.client(1) as client:
        cluster_id = client.get("/api/cluster").json()["data"]["id"]
        body = {"name": "kept", "image": "hivemind/whoami", "replicas": 1, "env": {"WHAT": "kept"}}
        assert client.post("/api/deploy", json=body).status_code == 201
    done = cluster_with_diverging_node.cli(2, "admin", "backup", str(file))
    assert done.returncode == 0, done.stderr
    assert file.stat().st_mode & 0o777 == 0o600
    assert "apps" in cluster_with_diverging_node.cli(2, "admin", "inspect", str(file)).stdout
    node = cluster_with_diverging_node.make_newcomer("--preset", "local")
    done = cluster_with_diverging_node.cli(
        1, "admin", "restore", str(file), "--data-dir", str(node.data_dir), "--name", node.name
    )
    assert done.returncode == 0, done.stderr
    again = cluster_with_diverging_node.cli(1, "admin", "restore", str(file), "--data-dir", str(node.data_dir))
    assert (again.returncode, "already has a node" in again.stderr) == (1, True)
    cluster_with_diverging_node.nodes.append(node)
    try:
        node.start()
        cluster_with_diverging_node.wait_ready([4])
        with cluster_with_diverging_node.client(4) as client:
            info = client.get("/api/cluster").json()["data"]
            assert (info["voters"], info["id"] == cluster_id) == ([node.name], False)
            app = client.get("/api/apps/kept").json()["data"]
            assert app["env"] == {"WHAT": "kept"}
            assert [item["id"] for item in client.get("/api/nodes").json()["data"]["nodes"]] == [node.name]
        wait_running(cluster_with_diverging_node, 4, "kept", 1)
        token = cluster_with_diverging_node.cli(4, "cluster", "token")
        assert (token.returncode, token.stdout.strip() == cluster_with_diverging_node.join_token()) == (0, False)
    finally:
        cluster_with_diverging_node.nodes.pop().stop()


@pytest.mark.parametrize("away", [False, True])
def test_a_removed_node_removes_its_containers_and_stops(
    cluster_with_diverging_node: SimulatedCluster, away: bool
) -> None:
    """Its replicas were replaced on other nodes, so its own would be duplicates. A node that is down meanwhile learns
    of its removal from the members, which refuse its connections."""
    name = f"moved-{away}".lower()
    there = [node for node in cluster_with_diverging_node.nodes if node.is_running()]
    gone = next(
        cluster_with_diverging_node.node(node.number)
        for node in there
        if node is not leader(cluster_with_diverging_node, [each.number for each in there])
    )
    rest = [node.number for node in there if node is not gone]
    deploy(cluster_with_diverging_node, rest[0], Sleeper(cluster_with_diverging_node, name).body(3))
    assert gone.engine.list_running()
    if away:
        # Two voters could not go on without one of them.
        wait_until(
            lambda: len(status(cluster_with_diverging_node, rest[0])["voters"]) != 2, 30, "an odd number of voters"
        )
        gone.kill9()
    with cluster_with_diverging_node.client(rest[0]) as client:
        assert client.delete(f"/api/nodes/{gone.name}?force=true").status_code == 200
    if away:
        gone.start()
    assert gone.wait(30) != 0
    assert "was removed from the cluster" in gone.log_tail()
    wait_until(lambda: not gone.engine.list_running(), 30, lambda: f"the end of {gone.engine.list_running()}")
    cluster_with_diverging_node.wait_ready(rest)
    wait_running(cluster_with_diverging_node, rest[0], name, 3)
