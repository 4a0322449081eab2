"""Tests idempotent retries when a node dies after a write, before it has stored the response."""

import math

from api.dispatch import response_store
from tests.support.leaders import leader, wait_all_voting


def test_other_nodes_return_the_response_of_a_dead_leader(simulate, monkeypatch) -> None:
    monkeypatch.setattr(response_store, "PAUSE_S", math.inf)
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    dying = leader(cluster)
    stack = {"compose": {"services": {"web": {"image": "web", "command": ["sleep", "600"]}}}}

    def deploy_and_delete(number: int) -> list[object]:
        with cluster.client(number) as client:
            responses = [
                client.request(method, "/api/stacks/shop", json=body, headers={"Idempotency-Key": method})
                for method, body in (("PUT", stack), ("DELETE", None))
            ]
        return [response.raise_for_status().json() for response in responses]

    first = deploy_and_delete(dying.number)
    dying.kill9()
    for node in cluster.nodes:
        if node is not dying:
            assert deploy_and_delete(node.number) == first
