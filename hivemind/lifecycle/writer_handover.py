"""Prepares a node for an absence by moving the replicated volumes that it writes to other nodes.

While a daemon is down, its containers keep acknowledging writes, but nothing replicates them. If the daemon stays down,
its volumes fail over without those writes. A shutdown, `systemctl stop` and an upgrade therefore hand the volumes over
first, which loses nothing.

An upgrade runs this code for a node of an older version, so it may use only commands that all releases understand.
"""

from collections.abc import Callable, Collection

import structlog
import trio

from consensus.commands import BeginHandover, CancelHandover
from consensus.log.errors import ConsensusError
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.volume_group import Handover, HandoverReason, VolumeGroup
from consensus.outcomes import Refusal
from consensus.queries.volumes.volume_groups import find_volume_group, list_intact_mirrors, merge_policies
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.handovers import explain_min_available_block, list_handover_target_nodes
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

_NO_TARGET = "no node with a complete replica is ready and can run its apps"
_PROPOSE_S = 5.0
_REMOVAL_S = 5.0
_POLL_S = 0.5


def list_replicated_groups(state: State, node_id: str) -> list[VolumeGroup]:
    """Return the volume groups that the node writes and replicates."""
    return [group for _, group in sorted(state.volume_groups.items()) if group.writer == node_id and group.mirrors]


def list_groups_that_fail_over(state: State, node_id: str) -> list[VolumeGroup]:
    """Return the node's volume groups that can fail over automatically, and so lose writes if its daemon stays down.

    The other groups keep serving without a daemon, and wait for it.
    """
    groups = list_replicated_groups(state, node_id)
    return [group for group in groups if group.fence == "armed" or (group.fence == "wanted" and not group.unfenced)]


def explain_handover_blocker(state: State, group: VolumeGroup) -> str:
    """Return why the group cannot be handed over for an upgrade now, or "" if it can."""
    if group.handover is not None:
        return ""
    return explain_min_available_block(state, group) if _list_nearly_synced_target_nodes(state, group) else _NO_TARGET


def describe_volume(group: VolumeGroup) -> str:
    return f"volume {group.namespace}/{strip_namespace(group.volumes[0])}"


def describe_refused_upgrade(state: State, group: VolumeGroup, problem: str) -> str:
    """Return the message for an upgrade that does not restart a writer, because `problem` prevents the handover."""
    argument = format_for_command(merge_policies(state, group.volumes).volume, group.namespace)
    return (
        f"{describe_volume(group)} cannot move off node {group.writer} ({problem}), and would lose writes if the new"
        f" version failed there. Fix that, or run `hivemind volume update {argument} --failover manual` until the"
        " upgrade has ended"
    )


class WriterHandover:
    """Moves volume groups off the node `node_id`, which need not be the node that runs this.

    Args:
        reason: `shutdown` overrides `min_available` and does not wait for other operations, since the node stops
            anyway.
        has_leader: returns whether this node knows a leader.
        leaderless_s: how long to wait without a leader.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        reason: HandoverReason,
        has_leader: Callable[[], bool],
        leaderless_s: float,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._reason = reason
        self._has_leader = has_leader
        self._leaderless_s = leaderless_s
        self._beginning = trio.Lock()
        self._begun: set[tuple[str, str]] = set()
        """The volume and the target node of each handover that was requested here."""

    async def hand_over(self, groups: Collection[VolumeGroup], limit: trio.CancelScope) -> dict[str, str]:
        """Move the groups, and return why the remaining ones did not move, by their first volume.

        Handovers that are unfinished when `limit` expires or is cancelled are cancelled, too.
        """
        volumes = [group.volumes[0] for group in groups]
        timeout = f"the move took longer than {limit.relative_deadline:g} s"
        unfinished, problems = set(volumes), dict[str, str]()

        async def move(volume: str) -> None:
            problem = "an internal error"
            with catch_and_report(f"volume {volume}"):
                problem = await self._try_handover_targets(volume)
            if problem:
                await self._cancel_handover(volume, problem)
                problems[volume] = problem
            else:
                log.info("volume_handed_over", volume=volume)
            unfinished.remove(volume)

        with limit:
            async with trio.open_nursery() as nursery:
                for volume in volumes:
                    nursery.start_soon(move, volume)
        async with trio.open_nursery() as nursery:
            for volume in sorted(unfinished):
                problems[volume] = timeout if trio.current_time() >= limit.deadline else "the move was cancelled"
                nursery.start_soon(self._cancel_handover, volume, problems[volume])
        for volume, problem in problems.items():
            log.warning("volume_not_handed_over", volume=volume, reason=problem)
        # Wait for the moved data to be deleted. The next daemon could not tell that it is unchanged, and would report
        # it as retained data.
        with trio.move_on_after(_REMOVAL_S):
            while self._has_moved_copies_to_delete():
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        return problems

    def _has_moved_copies_to_delete(self) -> bool:
        return any(each.moved and each.node_id == self._node_id for each in self._fsm.state.discarded_copies.values())

    def _find_unmoved_group(self, volume: str) -> VolumeGroup | None:
        group = find_volume_group(self._fsm.state, volume)
        return group if group is not None and group.writer == self._node_id else None

    async def _try_handover_targets(self, volume: str) -> str:
        """Try to move the volume's group to each suitable node in turn. Return "" on success, or else the reason."""
        tried: set[str] = set()
        problem = _NO_TARGET
        while (group := self._find_unmoved_group(volume)) is not None:
            if group.handover is not None:
                tried.add(group.handover.to)
                if obstacle := await self._wait_for_handover_end(volume, group.handover):
                    return obstacle
                after = self._find_unmoved_group(volume)
                problem = after.setback.problem if after is not None and after.setback is not None else problem
                continue
            to = next(
                (each for each in _list_nearly_synced_target_nodes(self._fsm.state, group) if each not in tried), None
            )
            if to is None:
                return problem
            tried.add(to)
            try:
                problem = await self._begin_handover(group, to) or problem
            except ConsensusError as error:
                return str(error)
        return ""

    async def _begin_handover(self, group: VolumeGroup, to: str) -> str:
        """Request a handover. Return why it was refused, or "". Raises ConsensusError."""
        if self._reason == "shutdown":
            return await self._propose_handover(group.volumes[0], to)
        # Begin one at a time, because `min_available` must count the replicas that the other handovers stop.
        async with self._beginning:
            blocker = explain_min_available_block(self._fsm.state, group)
            return blocker or await self._propose_handover(group.volumes[0], to)

    async def _propose_handover(self, volume: str, to: str) -> str:
        self._begun.add((volume, to))
        committed = await self._proposer.propose(BeginHandover(volume, to, self._reason), timeout_s=self._leaderless_s)
        return committed.outcome.message if isinstance(committed.outcome, Refusal) else ""

    async def _wait_for_handover_end(self, volume: str, handover: Handover) -> str:
        """Wait until the handover finishes or is cancelled, and return "". If waiting is futile, return the reason."""
        led_at_s = trio.current_time()
        while (group := self._find_unmoved_group(volume)) is not None and group.handover is not None:
            if group.handover.since_s != handover.since_s:
                break
            target = self._fsm.state.nodes.get(handover.to)
            if target is not None and target.status is NodeStatus.RESTARTING:
                return f"node {handover.to} is stopping, too"
            if self._has_leader():
                led_at_s = trio.current_time()
            elif trio.current_time() - led_at_s >= self._leaderless_s:
                return "the cluster has no leader"
            with trio.move_on_after(_POLL_S):
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        return ""

    async def _cancel_handover(self, volume: str, problem: str) -> None:
        """Cancel an unfinished handover, which would otherwise stop the apps later. A user's move is left alone."""
        group = self._find_unmoved_group(volume)
        if group is None or (handover := group.handover) is None or handover.reason != self._reason:
            return
        if handover.reason != "shutdown" and (volume, handover.to) not in self._begun:
            return
        try:
            await self._proposer.propose(CancelHandover(volume, handover.since_s, problem), timeout_s=_PROPOSE_S)
        except ConsensusError as error:
            log.warning("move_not_cancelled", volume=volume, reason=str(error))


def _list_nearly_synced_target_nodes(state: State, group: VolumeGroup) -> list[str]:
    """Return the target nodes that need only an incremental sync. A full copy is unlikely to finish in time."""
    current = list_intact_mirrors(state, group)
    hosts = CoMountedVolumesCache(state).make_host_evaluator(group.volumes)
    return [each for each in list_handover_target_nodes(state, group, hosts) if each in current]
