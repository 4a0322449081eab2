"""Checks with the nodes or the cloud provider that a new floating IP address is free, and that a node can hold it."""

from collections.abc import Mapping

import trio

from api.containers.fan_out import call_service_on_nodes, query_nodes
from api.deps import Deps
from api.http.errors import Conflict, InvalidRequest, Unavailable, translate_refusal
from api.interfaces.cloud_types import CloudRefusal
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeStatus, format_node_ids
from consensus.queries.network.floating_addresses import check_new_address, list_candidate_nodes
from consensus.store.state import State
from runtime.addresses.rpcs import ADDRESS_PROBE, ADDRESS_STATUS, ProbeRequest, ProbeResult

RELEASE_WAIT_S = 10.0
"""How long creating an address waits for a node to release it, in case it was deleted just before."""
_RELEASE_POLL_S = 0.25
_MAX_REASONS = 3


async def check_address(deps: Deps, state: State, row: FloatingAddress) -> list[str]:
    """Check a new floating address, and return warnings for the user.

    Raises:
        InvalidRequest: no node can hold the address, or its provider refuses it.
        Conflict: another machine already uses the address.
        Unavailable: none of the nodes that could check the address responds.
        CloudError, GatewayError: the provider cannot be reached.
    """
    if (refusal := check_new_address(state, row)) is not None:
        raise translate_refusal(refusal)
    candidates = [node.id for node in list_candidate_nodes(state, row) if node.status is not NodeStatus.LEFT]
    if not candidates:
        labels = ", ".join(f"{key}={value}" for key, value in row.node_selector.items())
        raise InvalidRequest(f"node_selector: expected labels that a node has, but none has {labels[:200]}")
    reasons: dict[str, str] = {}
    if row.provider is None:
        reasons = await _probe_lan(deps, state, row, candidates)
    else:
        try:
            await deps.cloud.check_address(row)
        except CloudRefusal as error:
            raise InvalidRequest(str(error)) from error
    warnings = [f"some nodes cannot hold the address now: {_join_reasons_by_node(reasons)}"] if reasons else []
    if len(able := [each for each in candidates if each not in reasons]) == 1:
        warnings.append(f"only {able[0]} can hold the address, so it does not survive that node")
    return warnings


async def _probe_lan(deps: Deps, state: State, row: FloatingAddress, candidates: list[str]) -> dict[str, str]:
    """Probe the LAN from each candidate node, and return the reason for each node that cannot hold the address.

    Raises the same errors as `check_address`.
    """
    results, silent = await _probe_candidates(deps, state, row, candidates)
    is_used = any(result.is_own or result.used_by for result in results.values())
    if is_used and await _wait_for_address_release(deps, state, row.address):
        results, silent = await _probe_candidates(deps, state, row, candidates)
    _refuse_address_in_use(row.address, results)
    reasons = {**silent, **{node_id: result.problem for node_id, result in results.items() if result.problem}}
    if len(reasons) < len(candidates):
        return reasons
    if silent:
        raise Unavailable(f"cannot find out whether {row.address} is in use: {_join_reasons_by_node(reasons)}")
    field = "interface" if row.interface and not any(result.interface for result in results.values()) else "address"
    raise InvalidRequest(f"{field}: no node can hold {row.address}: {_join_reasons_by_node(reasons)}")


async def _probe_candidates(
    deps: Deps, state: State, row: FloatingAddress, candidates: list[str]
) -> tuple[dict[str, ProbeResult], dict[str, str]]:
    """Return the probe results of the candidates that respond, and the errors of the others, both keyed by node."""

    async def ask(node_id: str) -> ProbeResult | None:
        if node_id not in candidates:
            return None
        result: ProbeResult = await deps.nodes.call(node_id, ADDRESS_PROBE, ProbeRequest(row.address, row.interface))
        return result

    answers, problems = await query_nodes(state, None, ask)
    results = {node_id: result for node_id, result in answers.items() if result is not None}
    return results, {each.node_id: each.message for each in problems if each.node_id in candidates}


async def _wait_for_address_release(deps: Deps, state: State, address: str) -> bool:
    """Wait until no node holds `address` as a floating address. Returns False on timeout."""
    with trio.move_on_after(RELEASE_WAIT_S):
        while True:
            answers, _ = await call_service_on_nodes(state, deps.nodes, None, ADDRESS_STATUS, None)
            if not any(address in answer and answer[address].held for answer in answers.values()):
                return True
            await trio.sleep(_RELEASE_POLL_S)
    return False


def _refuse_address_in_use(address: str, results: Mapping[str, ProbeResult]) -> None:
    expected = "address: expected an unused address"
    for node_id, result in results.items():
        if result.is_own:
            raise Conflict(f"{expected}, but node {node_id} has {address} on {result.interface}")
    for node_id, result in results.items():
        if result.used_by:
            raise Conflict(
                f"{expected}, but the machine with the hardware address {result.used_by} responds for {address} (seen"
                f" from {node_id} on {result.interface})"
            )


def _join_reasons_by_node(reasons: Mapping[str, str]) -> str:
    """Join the nodes' reasons into one message, grouping nodes that have the same reason."""
    nodes_by_reason: dict[str, list[str]] = {}
    for node_id, reason in sorted(reasons.items()):
        nodes_by_reason.setdefault(reason, []).append(node_id)
    texts = [f"{format_node_ids(node_ids)}: {reason}" for reason, node_ids in nodes_by_reason.items()]
    more = [f"and {len(texts) - _MAX_REASONS} more reasons"] if texts[_MAX_REASONS:] else []
    return "; ".join([*texts[:_MAX_REASONS], *more])
