"""The leader's controller for rolling reboots, which drives the current run and validates new requests."""

from collections.abc import Callable, Collection, Mapping
from functools import partial

import structlog
import trio

from api.interfaces.reboots import CHECK_REBOOT, RebootBlockers
from consensus.commands import DelayReboot, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.node import NodeStatus
from consensus.model.rolling_reboot import RebootRun
from consensus.queries.operations.reboots import find_latest_reboot, find_running_reboot
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.reboots.downtime import predict_downtime
from hivemind.reboots.machine_rebooter import MACHINE_STATUS, REBOOT, MachineStatus
from hivemind.reboots.node_inspection import fetch_address_holders, query_nodes
from hivemind.reboots.stages import RebootObservation, SendRebootRequest, decide_next_reboot_step, explain_cannot_reboot
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

_POLL_INTERVAL_S = 1.0
_NEW_LEADER_GRACE_S = 60.0
"""The grace period after a leader change, during which no stage times out.

In a single-node cluster, the rebooted node becomes the leader shortly before it is ready again.
"""


class RebootController:
    """Drives rolling reboots. It runs on every node, but acts only on the leader.

    `proposer` must submit only to this node's own Raft instance.
    """

    def __init__(
        self, fsm: StateMachine, proposer: Proposer, raft: RaftView, nodes: NodeRpc, wall_s: Callable[[], float]
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._nodes = nodes
        self._wall_s = wall_s
        nodes.serve(CHECK_REBOOT, self._find_reboot_blockers)

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _find_reboot_blockers(self, node_ids: list[str]) -> RebootBlockers:
        state, voters = self._fsm.state, self._raft.voters
        ready = {node.id for node in state.nodes.values() if node.status is NodeStatus.READY}
        last = [run.step.node_id for run in state.reboots.values() if run.status != "running"]
        machines = await query_nodes(self._nodes, ready & {*node_ids, *voters, *last}, MACHINE_STATUS)
        up, addresses = _list_responsive_nodes(state, voters, machines), await fetch_address_holders(self._nodes, state)
        found = RebootBlockers([], [])
        if (running := find_running_reboot(state)) is not None:
            found.problems.append(f"the reboot of node {running.step.node_id} is in progress")
        # A run that timed out or was cancelled cannot withdraw its reboot request. That is harmless only if the new run
        # starts with the same node.
        for node_id, machine in sorted(machines.items()):
            if machine.ordered_by and not machine.failure and running is None and node_id not in node_ids[:1]:
                found.gaps.append(f"node {node_id} was asked to reboot, and may go down at any time")
        for node_id in node_ids:
            if node_id not in state.nodes:
                found.problems.append(f"{node_id}: the node has left the cluster")
                continue
            if problem := explain_cannot_reboot(state.nodes[node_id], machines.get(node_id)):
                found.problems.append(f"{node_id}: {problem}")
            found.gaps.extend(f"{node_id}: {gap}" for gap in predict_downtime(state, node_id, voters, up, addresses))
            await trio.lowlevel.checkpoint()
        return found

    async def _run_as_leader(self) -> None:
        led_since_s = trio.current_time()
        while True:
            if (run := find_running_reboot(self._fsm.state)) is not None:
                is_settled = trio.current_time() - led_since_s >= min(_NEW_LEADER_GRACE_S, run.timeout_s)
                await self._advance_reboot(run, may_time_out=is_settled)
            elif self._fsm.state.reboots and (alert_id := _find_obsolete_drained_node_alert(self._fsm.state)):
                await self._try(ResolveAlert(alert_id))
            else:
                await self._fsm.wait_for_change(**self._fsm.state.select_fields("reboots", "alerts", "nodes"))
                continue
            await trio.sleep(_POLL_INTERVAL_S)

    async def _advance_reboot(self, run: RebootRun, *, may_time_out: bool) -> None:
        step, voters = run.step, self._raft.voters
        asked = {step.node_id, *voters}
        machines = await query_nodes(self._nodes, asked, MACHINE_STATUS)
        addresses = {} if step.stage == "rebooting" else await fetch_address_holders(self._nodes, self._fsm.state)
        state, leader_id = self._fsm.state, self._nodes.node_id
        if find_running_reboot(state) != run or self._raft.voters != voters:
            return
        seen = RebootObservation(
            leader_id=leader_id,
            voters=voters,
            up=frozenset(
                each
                for each in _list_responsive_nodes(state, voters, machines)
                if each == leader_id or self._raft.caught_up(each)
            ),
            machine=machines.get(step.node_id),
            addresses=addresses,
            is_overdue=may_time_out and self._wall_s() - step.since_s > run.timeout_s,
        )
        decision = decide_next_reboot_step(state, run, seen)
        if isinstance(decision, SendRebootRequest):
            try:
                await self._nodes.call(step.node_id, REBOOT, run.id)
            except GatewayError as error:
                log.warning("reboot_not_ordered", node=step.node_id, reason=str(error))
        elif not isinstance(decision, DelayReboot) or decision.message != run.message:
            await self._try(decision)


def _list_responsive_nodes(
    state: State, voters: Collection[str], machines: Mapping[str, MachineStatus]
) -> frozenset[str]:
    """Return the ready nodes, except voters that did not respond.

    Responses are checked because the replicated state shows a lost node only several seconds later.
    """
    ready = (node.id for node in state.nodes.values() if node.status is NodeStatus.READY)
    return frozenset(node_id for node_id in ready if node_id in machines or node_id not in voters)


def _find_obsolete_drained_node_alert(state: State) -> str:
    """Return the ID of the alert about a node left drained, if that node is now active or removed, else ""."""
    run, alert = find_latest_reboot(state), state.alerts.get(AlertKind.REBOOT_FAILED.get_lifecycle_id())
    if run is None or alert is None or alert.severity is not Severity.CRITICAL:
        return ""
    node = state.nodes.get(run.step.node_id)
    return alert.id if node is None or (node.status is NodeStatus.READY and not node.draining) else ""
