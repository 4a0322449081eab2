"""Monitors floating IP addresses on a LAN from the leader, by polling the nodes that may hold each one.

The nodes elect the holder among themselves, with VRRP. The leader only turns their responses into events, and into
alerts if an address has no holder or several.
"""

from collections.abc import Callable, Iterator, Mapping

import structlog
import trio

from consensus.commands import AnnounceHolder, AnyCommand
from consensus.model.alert import AlertKind, Severity
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeStatus, format_node_ids
from consensus.queries.alert_reconciliation import ObservedProblem, make_resolve_alert_commands, reconcile_alert
from consensus.queries.network.floating_addresses import list_candidate_nodes
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.addresses.rpcs import ADDRESS_STATUS, AddressStatus
from runtime.container_access import GatewayError
from runtime.network.floating_listeners import FloatingAddressWatcher
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

POLL_INTERVAL_S = 2.0
ALERT_DELAY_S = 10.0
"""How long a problem must persist before it raises an alert.

The nodes respond at different moments, so a normal move can briefly look like no holder, or like two.
"""
_KINDS = (AlertKind.ADDRESS_UNHELD, AlertKind.ADDRESS_CONTESTED)
_MAX_REASONS = 3

AddressStatuses = Mapping[str, Mapping[str, AddressStatus]]
"""Address statuses by node id and address. Nodes that did not respond are missing."""


def list_lan_addresses(state: State) -> list[FloatingAddress]:
    return [row for _, row in sorted(state.addresses.items()) if row.provider is None and not row.suspended]


class AddressAlertPlanner:
    """Turns poll results into commands, tracking how long each problem has persisted. Does no I/O."""

    def __init__(self) -> None:
        self._since_s: dict[tuple[AlertKind, str], float] = {}

    def plan(self, state: State, answers: AddressStatuses, now_s: float, wall_s: float) -> list[AnyCommand]:
        """Return the commands for one round of responses. `wall_s` is Unix time."""
        rows, before, self._since_s = list_lan_addresses(state), self._since_s, {}
        commands: list[AnyCommand] = [*make_resolve_alert_commands(state, _KINDS, kept={row.address for row in rows})]
        for row in rows:
            found = {node_id: each[row.address] for node_id, each in answers.items() if row.address in each}
            holders = sorted(node_id for node_id, status in found.items() if status.held)
            if len(holders) == 1 and holders[0] != row.announced_at:
                commands.append(AnnounceHolder(row.address, holders[0]))
            for kind, message in _evaluate_address_alerts(state, row, found, holders):
                problem = ObservedProblem(Severity.CRITICAL, f"address/{row.address}", message) if message else None
                if problem is not None:
                    self._since_s[kind, row.address] = since_s = before.get((kind, row.address), now_s)
                    if now_s - since_s < ALERT_DELAY_S:
                        continue
                commands += reconcile_alert(state, kind, row.address, problem, wall_s)
        return commands


def _evaluate_address_alerts(
    state: State, row: FloatingAddress, found: Mapping[str, AddressStatus], holders: list[str]
) -> Iterator[tuple[AlertKind, str]]:
    """Yield (alert kind, message) for an address. The message is "" if that alert does not apply.

    A kind is omitted if the responses are inconclusive.
    """
    contested = (
        f"nodes {format_node_ids(holders)} hold floating address {row.address} simultaneously, so connections break. A"
        " firewall may drop VRRP (IP protocol 112) between them, or they are not on the same LAN"
    )
    yield AlertKind.ADDRESS_CONTESTED, contested if len(holders) > 1 else ""
    candidates = list_candidate_nodes(state, row)
    silent = [node for node in candidates if node.id not in found]
    # A silent node may still hold the address, because keepalived outlives its daemon. A healthy node that has not
    # taken the address suggests such a holder.
    may_be_held = any(not each.problem for each in found.values()) or any(
        node.status is NodeStatus.RESTARTING for node in silent
    )
    if holders:
        yield AlertKind.ADDRESS_UNHELD, ""
    elif not candidates:
        yield (
            AlertKind.ADDRESS_UNHELD,
            f"no node holds floating address {row.address}: none matches its node selector; label a node with"
            " `hivemind node label NODE KEY=VALUE`",
        )
    elif not (silent and may_be_held):
        reasons = [f"{node_id}: {each.problem}" for node_id, each in sorted(found.items()) if each.problem][
            :_MAX_REASONS
        ]
        reasons += [f"no response from {format_node_ids(node.id for node in silent)}"] if silent else []
        who = "no node that responds" if silent else "no node"
        why = "; ".join(reasons) or "keepalived is running, but has not taken it"
        yield (
            AlertKind.ADDRESS_UNHELD,
            f"{who} holds floating address {row.address}: {why}; `hivemind address info {row.address}` shows each node",
        )


class FloatingAddressMonitor:
    """The polling loop, which runs on every node but acts only on the leader.

    `proposer` must submit only to this node's own Raft log.
    """

    def __init__(
        self, fsm: StateMachine, proposer: Proposer, raft: RaftView, nodes: NodeRpc, wall_s: Callable[[], float]
    ) -> None:
        self._fsm = fsm
        self._changes = FloatingAddressWatcher(fsm)
        self._proposer = proposer
        self._raft = raft
        self._nodes = nodes
        self._wall_s = wall_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, self._poll_as_leader)

    async def _poll_as_leader(self, term: int) -> None:
        observer = AddressAlertPlanner()
        while True:
            changed, answers = self._changes.get_next_change_event(), await self._poll_nodes()
            commands = observer.plan(self._fsm.state, answers, trio.current_time(), self._wall_s())
            await try_propose_all(self._proposer, commands)
            if commands or list_lan_addresses(self._fsm.state):
                await trio.sleep(POLL_INTERVAL_S)
            else:
                await changed.wait()

    async def _poll_nodes(self) -> AddressStatuses:
        state, answers = self._fsm.state, dict[str, dict[str, AddressStatus]]()

        async def ask(node_id: str) -> None:
            try:
                answers[node_id] = await self._nodes.call(node_id, ADDRESS_STATUS, None)
            except GatewayError as error:
                log.debug("addresses_not_reported", node=node_id, reason=str(error))

        candidates = (node for row in list_lan_addresses(state) for node in list_candidate_nodes(state, row))
        async with trio.open_nursery() as nursery:
            for node_id in sorted({node.id for node in candidates if node.status is not NodeStatus.LOST}):
                nursery.start_soon(ask, node_id)
        return answers
