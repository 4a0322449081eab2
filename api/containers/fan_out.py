"""Sends a request to one node, or fans it out to all nodes concurrently."""

from collections.abc import Awaitable, Callable

import trio
from msgspec import Struct

from api.http.errors import InvalidRequest
from consensus.model.node import NodeStatus
from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc, Service


class NodeProblem(Struct, frozen=True):
    """A node that failed to handle a request, and the reason."""

    node_id: str
    message: str


async def call_service_on_nodes[Q, T](
    state: State, nodes: NodeRpc, node_id: str | None, service: Service[Q, T], request: Q
) -> tuple[dict[str, T], list[NodeProblem]]:
    """Call a peer service on `node_id`, or on all nodes if it is None.

    Return the responses by node, and the failures.
    """
    return await query_nodes(state, node_id, lambda each: nodes.call(each, service, request))


async def query_nodes[T](
    state: State, node_id: str | None, ask: Callable[[str], Awaitable[T]]
) -> tuple[dict[str, T], list[NodeProblem]]:
    """Call `ask` for `node_id`, or for all nodes if it is None. Return the responses by node, and the failures.

    Raises InvalidRequest if the node does not exist.
    """
    nodes = state.nodes
    if node_id is not None and node_id not in nodes:
        raise InvalidRequest(f"node: there is no node {node_id!r}")
    asked = [node_id] if node_id is not None else sorted(i for i in nodes if nodes[i].status is not NodeStatus.LEFT)
    answers: dict[str, T] = {}
    problems: dict[str, str] = {}

    async def ask_one(node_id: str) -> None:
        if nodes[node_id].status is NodeStatus.LOST:
            problems[node_id] = "the node is lost"
            return
        try:
            answers[node_id] = await ask(node_id)
        except GatewayError as error:
            problems[node_id] = str(error)

    async with trio.open_nursery() as nursery:
        for each in asked:
            nursery.start_soon(ask_one, each)
    return {i: answers[i] for i in asked if i in answers}, [NodeProblem(i, problems[i]) for i in sorted(problems)]
