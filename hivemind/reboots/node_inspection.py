"""Query the nodes about their machines and floating addresses, for rolling reboots."""

from collections.abc import Iterable

import structlog
import trio

from consensus.model.node import NodeStatus
from consensus.queries.network.floating_addresses import is_preferred_holder, list_candidate_nodes
from consensus.store.state import State
from hivemind.reboots.downtime import AddressHolders
from runtime.addresses.rpcs import ADDRESS_STATUS
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc, Service

log = structlog.get_logger()


async def query_nodes[R](nodes: NodeRpc, node_ids: Iterable[str], service: Service[None, R]) -> dict[str, R]:
    """Call `service` on the nodes concurrently. Return the responses by node ID, omitting nodes that failed."""
    answers: dict[str, R] = {}

    async def ask(node_id: str) -> None:
        try:
            answers[node_id] = await nodes.call(node_id, service, None)
        except GatewayError as error:
            log.debug("node_not_asked", node=node_id, service=service.name, reason=str(error))

    async with trio.open_nursery() as nursery:
        for node_id in node_ids:
            nursery.start_soon(ask, node_id)
    return answers


async def fetch_address_holders(nodes: NodeRpc, state: State) -> dict[str, AddressHolders]:
    """Return, for each floating address, the nodes that hold it and the nodes that could take it."""
    candidates = {address: list_candidate_nodes(state, row) for address, row in sorted(state.addresses.items())}
    on_lan = (node for address, each in candidates.items() if not state.addresses[address].provider for node in each)
    answers = await query_nodes(nodes, {node.id for node in on_lan if node.tasks_count_as_alive}, ADDRESS_STATUS)
    found = {}
    for address, members in candidates.items():
        row = state.addresses[address]
        willing = {node.id for node in members if node.status is NodeStatus.READY and is_preferred_holder(node)}
        if row.provider:
            found[address] = AddressHolders(set(filter(None, (row.assigned_to, row.wanted_at))), willing)
            continue
        statuses = {node_id: answer[address] for node_id, answer in answers.items() if address in answer}
        held = {node.id for node in members if node.id not in answers}
        held.update(node_id for node_id, status in statuses.items() if status.held)
        fit = {node_id for node_id, status in statuses.items() if node_id in willing and not status.problem}
        found[address] = AddressHolders(held, fit)
    return found
