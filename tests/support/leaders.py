"""Finds the leader of a cluster of real daemons, and waits until the cluster can tolerate the loss of a node."""

from collections.abc import Sequence
from typing import Any

import httpx2

from hivemind.orchestrator.nodes.voters import desired_voter_count
from tests.support.cluster import Cluster, Node
from tests.support.waiting import wait_until

NOT_YET = (httpx2.TransportError,)


def status(cluster: Cluster, number: int) -> dict[str, Any]:
    """The cluster status according to node `number`. Empty if the request fails."""
    with cluster.client(number) as client:
        answer = client.get("/api/cluster")
        data: dict[str, Any] = answer.json()["data"] if answer.status_code == 200 else {}
        return data


def leader(cluster: Cluster, numbers: Sequence[int] | None = None, timeout_s: float = 30.0) -> Node:
    """Wait until all of `numbers` (default: all nodes) agree on a running leader, and return it."""
    observers = numbers or [node.number for node in cluster.nodes]

    def agreed() -> Node | None:
        names = {status(cluster, number).get("leader") for number in observers}
        leaders = [node for node in cluster.nodes if names == {node.name} and node.is_running()]
        return leaders[0] if leaders else None

    return wait_until(agreed, timeout_s, f"nodes {observers} agree on a leader", errors=NOT_YET)  # type: ignore[return-value]


def followers(cluster: Cluster) -> list[Node]:
    current = leader(cluster)
    return [node for node in cluster.nodes if node is not current]


def wait_voters(cluster: Cluster, numbers: Sequence[int], timeout_s: float = 60.0) -> None:
    """Wait until each of the nodes `numbers` reports exactly these nodes as the voters."""
    names = sorted(cluster.node(number).name for number in numbers)

    def voting() -> bool:
        return all(status(cluster, number).get("voters") == names for number in numbers)

    wait_until(voting, timeout_s, f"{names} are the voters", errors=NOT_YET, poll_s=0.2)


def catch_up(cluster: Cluster) -> None:
    """Wait until every node has applied all acknowledged writes. Followers apply them later than the leader."""
    for node in cluster.nodes:
        with cluster.client(node.number, timeout_s=30) as client:
            answer = client.get("/api/cluster", params={"consistent": "true"})
            assert answer.status_code == 200, answer.text


def wait_all_voting(cluster: Cluster, timeout_s: float = 60.0) -> None:
    """Wait until all nodes see each other as ready, and all are voters."""
    numbers = [node.number for node in cluster.nodes]
    cluster.wait_ready(numbers, timeout_s)
    wait_voters(cluster, numbers, timeout_s)


def wait_voters_chosen(cluster: Cluster, timeout_s: float = 60.0) -> None:
    """Wait until all nodes see each other as ready, and as many vote as a cluster of this size should have."""
    numbers = [node.number for node in cluster.nodes]
    cluster.wait_ready(numbers, timeout_s)
    wanted = desired_voter_count(len(numbers))

    def chosen() -> bool:
        return all(len(status(cluster, number).get("voters", ())) == wanted for number in numbers)

    wait_until(chosen, timeout_s, f"{wanted} nodes vote", errors=NOT_YET, poll_s=0.2)
