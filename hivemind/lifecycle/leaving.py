"""Implements ``hivemind leave``: drains this node, gives up its Raft vote, and removes it from the cluster.

Replicated volumes move to other nodes first, however long that takes. Other named volumes stay on the machine, because
they hold the user's data. Images that no other node accepted also stay.
"""

import math
from collections.abc import Awaitable, Callable, Mapping

import structlog
import trio

from consensus.commands import RemoveNode, SetMaintenance
from consensus.log.feature_levels import FIELDS_SINCE
from consensus.model.operation import OperationStep
from consensus.queries.apps.stop_order import compute_max_stop_s
from consensus.queries.network.floating_addresses import list_transferable_addresses
from consensus.queries.nodes.leave_checks import explain_last_node
from consensus.queries.nodes.volume_drain_blockers import (
    DrainBlocker,
    list_drain_blockers,
    list_mirror_blockers,
    list_writer_blockers,
)
from consensus.queries.operations.operation_conflicts import RULES, describe_wait, list_node_conflicts
from consensus.raft import RaftError, RaftNode
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.observability import systemd_notify
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.handovers import list_nodes_for_additional_copy
from membership import Membership
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.peers.errors import PeerRefusal
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()

SERVICE = "node.leave"
CALL_TIMEOUT_S = 5.0
DRAIN_TIMEOUT_S = 300.0
VOTE_WARNING_S = 30.0
TRANSFER_TIMEOUT_S = 2.0
GOODBYE_TIMEOUT_S = 3.0
_RETRY_S = 1.0
_POLL_S = 0.2


class LeaveHandler:
    """Takes this node out of the cluster on request.

    `serve` accepts the request and is registered as `SERVICE`; `run` executes it. `hand_over` copies data that only
    this node has to other nodes, and is called once the node runs no more tasks.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftNode,
        membership: Membership,
        hand_over: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._membership = membership
        self._hand_over = hand_over
        self._asked = trio.Event()

    @property
    def under_way(self) -> bool:
        """Whether this node was asked to leave."""
        return self._asked.is_set()

    async def serve(self, peer: str, body: object) -> dict[str, str]:
        """Accept a request to leave, and return without waiting for the node to leave.

        Raises:
            PeerRefusal: this is the last node and it has tasks, or a replicated volume cannot move off it.
        """
        await trio.lowlevel.checkpoint()
        state = self._fsm.state
        if reason := explain_last_node(state, self._node_id):
            raise PeerRefusal("conflict", reason)
        for hold in list_writer_blockers(state, self._node_id) if self._has_other_nodes() else ():
            if hold.pinned:
                raise PeerRefusal("conflict", hold.message)
        self._asked.set()
        return {"message": f"node {self._node_id} drains and leaves"}

    async def run(self) -> None:
        """Wait for a request to leave, and return once the node has left the cluster."""
        await self._asked.wait()
        while reason := await self._remove() if await self._move_work_and_data_off_node() else "the node was activated":
            log.warning("leaving_given_up", reason=reason)
            systemd_notify.notify_started(f"node {self._node_id} runs")
            self._asked = trio.Event()
            await self._asked.wait()
        await self._wait_until_non_voter()
        await self._membership.leave(timeout_s=GOODBYE_TIMEOUT_S)
        log.info("left", node=self._node_id)

    async def _remove(self) -> str:
        """Remove this node from the cluster, and return "".

        If it has become the last node that can run the apps, end the drain instead and return the reason.
        """
        state, node_id = self._fsm.state, self._node_id
        can_ask = state.feature_level >= FIELDS_SINCE[RemoveNode, "unless_last"]
        if not (reason := explain_last_node(state, node_id) if node_id in state.nodes else ""):
            reason = await self._propose_until_committed(RemoveNode(node_id=node_id, force=True, unless_last=can_ask))
        if node_id not in self._fsm.state.nodes:
            return ""
        await self._propose_until_committed(SetMaintenance(node_id=node_id, enable=False))
        return reason

    async def _move_work_and_data_off_node(self) -> bool:
        """Move tasks, volumes, images and leadership to other nodes.

        Return False if a user reactivates the node while it is waiting for its volumes to move.
        """
        log.info("leaving", node=self._node_id)
        systemd_notify.notify_leaving()
        await self._propose_until_committed(SetMaintenance(node_id=self._node_id, enable=True, drain=True))
        if not await self._wait_until_volumes_moved():
            return False
        state = self._fsm.state
        stops_s = (compute_max_stop_s(state.resolve_task_spec(task)) for task in state.list_node_tasks(self._node_id))
        with trio.move_on_after(DRAIN_TIMEOUT_S + max(stops_s, default=0.0)) as scope:
            await self._wait_until_drained()
        if scope.cancelled_caught:
            log.warning("leaving_undrained", tasks=[task.id for task in self._fsm.state.list_node_tasks(self._node_id)])
        await self._hand_over()
        await self._transfer_leadership()
        # Check again: another node may have been lost in the meantime, leaving this node with the only copy of a
        # volume.
        return await self._wait_until_volumes_moved()

    async def _wait_until_volumes_moved(self) -> bool:
        """Wait until no replicated volume or operation needs this node. Return False if the drain is cancelled."""
        logged: list[str] = []
        try:
            while holds := self._list_leave_blockers():
                if not self._fsm.state.nodes[self._node_id].draining:
                    return False
                if (reasons := [hold.message for hold in holds]) != logged:
                    log.info("leaving_waits_for_volumes", reasons=reasons)
                    logged = reasons
                    self._report_leave_blocker()
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        finally:
            end_problem("leaving_waits")
        return True

    def _report_leave_blocker(self) -> None:
        """Report a problem if an operation keeps this node from leaving, although it does not block the node's drain.

        The leader alerts on drains that are blocked for long, but only this node knows that it is leaving.
        """
        claims = list_node_conflicts(self._fsm.state, OperationStep.LEAVE, self._node_id)
        if claim := next((each for each in claims if each.activity not in RULES[OperationStep.DRAIN].waits), None):
            record_problem("leaving_waits", describe_wait(claim), again_s=math.inf)
        else:
            end_problem("leaving_waits")

    def _list_leave_blockers(self) -> list[DrainBlocker]:
        """Return the volumes and operations that keep this node from leaving.

        A mirror that no other node can replace does not block leaving, because the volume's writer node still has the
        data.
        """
        state = self._fsm.state
        if self._node_id not in state.nodes or not self._has_other_nodes():
            return []
        mirrored = list_mirror_blockers(state, self._node_id)
        replaced = (hold for hold in mirrored if not hold.blocked or _has_node_for_new_mirror(state, hold.volume))
        claims = list_node_conflicts(state, OperationStep.LEAVE, self._node_id)
        return [
            *list_drain_blockers(state, self._node_id),
            *replaced,
            *(DrainBlocker("", describe_wait(each)) for each in claims),
        ]

    async def _propose_until_committed(self, command: SetMaintenance | RemoveNode) -> str:
        """Propose the command until the cluster responds. Return the reason for a rejection, or ""."""
        # Stop once removed: the leader rejects a removed node's proposals, including the retry of a slow one.
        while self._node_id not in self._fsm.state.removed_nodes:
            if (attempt := await try_propose(self._proposer, command)).is_answered:
                return attempt.problem
            await trio.sleep(_RETRY_S)
        return ""

    async def _wait_until_drained(self) -> None:
        while True:
            index = self._fsm.watch.index
            state = self._fsm.state
            if not state.list_tasks_to_drain(self._node_id) and not list_transferable_addresses(state, self._node_id):
                return
            if explain_last_node(state, self._node_id):
                return  # No node could take the replicas.
            await self._fsm.watch.wait_past_index(index)

    async def _transfer_leadership(self) -> None:
        """Transfer Raft leadership, because the leader that removes this node must also choose the voters afterwards.

        If this node is the only voter, the orchestrator first promotes another node (orchestrator/nodes/voters.py).
        """
        while self._raft.is_leader and self._has_other_nodes():
            seen = self._raft.leadership
            if len(seen.voters) > 1:
                try:
                    await self._raft.transfer_leadership(timeout_s=TRANSFER_TIMEOUT_S)
                except RaftError as error:
                    log.warning("leadership_not_transferred", reason=str(error))
            with trio.move_on_after(_RETRY_S):
                await self._raft.wait_leadership_change(seen)

    def _has_other_nodes(self) -> bool:
        return any(node_id != self._node_id for node_id in self._fsm.state.nodes)

    async def _wait_until_non_voter(self) -> None:
        """Wait until the leader has removed this node from the Raft voters. The last node keeps its vote.

        There is no timeout: if a node left while its vote still counted, the others might lose their quorum.
        """
        seen = self._raft.leadership
        while self._node_id in seen.voters and self._has_other_nodes():
            with trio.move_on_after(VOTE_WARNING_S) as scope:
                seen = await self._raft.wait_leadership_change(seen)
            if scope.cancelled_caught:
                log.warning("leaving_waits_for_voteless", voters=seen.voters, leader=seen.leader_id)


def _has_node_for_new_mirror(state: State, volume: str) -> bool:
    """Return whether some node could take an additional mirror of the volume.

    The leader need not have chosen a node yet.
    """
    group = state.volume_groups[state.group_by_volume[volume]]
    return any(
        list_nodes_for_additional_copy(state, group, CoMountedVolumesCache(state).make_host_evaluator(group.volumes))
    )


async def wait_until_no_containers(
    engine: Engine, own_labels: Mapping[str, str], is_kept: Callable[[ContainerState], bool]
) -> None:
    """Wait until the agent has removed every container that has `own_labels`, except those that it keeps."""
    while True:
        try:
            if all(map(is_kept, await engine.list(own_labels))):
                return
        except EngineError as error:
            log.warning("containers_not_listed", reason=str(error))
        await trio.sleep(_POLL_S)
