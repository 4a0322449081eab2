"""Moves the replicated volumes that this node writes to other nodes before the machine or service stops.

The systemd unit is ordered after the container engine and the network, and the storage pool is unmounted after all
services, so all three still work while the daemon stops. A plain daemon restart moves nothing, because the containers
keep running.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.commands import BeginHandover, CancelHandover
from consensus.log.errors import ConsensusError
from consensus.model.node import NodeStatus
from consensus.model.volume_group import Handover, VolumeGroup
from consensus.outcomes import Refusal
from consensus.queries.volumes.volume_groups import find_volume_group, list_intact_mirrors
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.observability import systemd_notify
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.handovers import list_handover_target_nodes
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

MAX_HANDOVER_S = 90.0
"""How long shutdown waits for all handovers. This allows for a database that takes a minute to stop."""
LEADERLESS_S = 10.0
"""How long shutdown waits without a leader, as when all machines shut down at once."""
_REST_OF_STOP_S = 60.0
"""The unit's `TimeoutStopSec`, which the handovers must not use up."""
_PROPOSE_S = 5.0
_REMOVAL_S = 5.0
_POLL_S = 0.5


class ShutdownHandover:
    """Hands this node's volumes over at shutdown. `hand_over` is the first step when the daemon stops.

    Args:
        has_leader: returns whether this node knows a leader.
        is_final: returns whether the machine or the service is stopping, so that no new daemon will start soon.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        has_leader: Callable[[], bool],
        is_final: Callable[[], Awaitable[bool]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._has_leader = has_leader
        self._is_final = is_final

    async def hand_over(self) -> None:
        """Move each replicated volume group to another writer, unless the daemon is merely restarting.

        Return when every group has moved or cannot move in time.
        """
        if not any(group.mirrors for group in self._list_groups_written_here()) or not await self._is_final():
            return
        systemd_notify.extend_stop_timeout("handing volumes over to their replicas", MAX_HANDOVER_S + _REST_OF_STOP_S)
        # Fix the list now: another node that is also shutting down must not get its own volumes back.
        volumes = [group.volumes[0] for group in self._list_groups_written_here() if group.mirrors]
        async with trio.open_nursery() as nursery:
            for volume in volumes:
                nursery.start_soon(self._hand_over_volume, volume)
        # Wait for the moved data to be deleted. The next daemon could not tell that it is unchanged, and would report
        # it as retained data.
        with trio.move_on_after(_REMOVAL_S):
            while self._has_moved_copies_to_delete():
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)

    def _has_moved_copies_to_delete(self) -> bool:
        return any(each.moved and each.node_id == self._node_id for each in self._fsm.state.discarded_copies.values())

    def _list_groups_written_here(self) -> list[VolumeGroup]:
        return [group for _, group in sorted(self._fsm.state.volume_groups.items()) if group.writer == self._node_id]

    def _find_group_if_written_here(self, volume: str) -> VolumeGroup | None:
        group = find_volume_group(self._fsm.state, volume)
        return group if group is not None and group.writer == self._node_id else None

    async def _hand_over_volume(self, volume: str) -> None:
        with catch_and_report(f"volume {volume}"):
            problem = f"the move took longer than {MAX_HANDOVER_S:g} s"
            with trio.move_on_after(MAX_HANDOVER_S):
                problem = await self._try_handover_targets(volume)
            if not problem:
                log.info("volume_handed_over", volume=volume)
                return
            log.warning("volume_not_handed_over", volume=volume, reason=problem)
            await self._cancel_handover(volume, problem)

    async def _try_handover_targets(self, volume: str) -> str:
        """Try to move the volume's group to each suitable node in turn. Return "" on success, or else the reason."""
        tried: set[str] = set()
        problem = "no node with a complete replica is ready and can run its apps"
        while (group := self._find_group_if_written_here(volume)) is not None:
            if group.handover is not None:
                tried.add(group.handover.to)
                if obstacle := await self._wait_for_handover_end(volume, group.handover):
                    return obstacle
                after = self._find_group_if_written_here(volume)
                problem = after.setback.problem if after is not None and after.setback is not None else problem
                continue
            to = next(
                (each for each in _list_nearly_synced_target_nodes(self._fsm.state, group) if each not in tried), None
            )
            if to is None:
                return problem
            tried.add(to)
            try:
                committed = await self._proposer.propose(BeginHandover(volume, to, "shutdown"), timeout_s=LEADERLESS_S)
            except ConsensusError as error:
                return str(error)
            if isinstance(committed.outcome, Refusal):
                problem = committed.outcome.message
        return ""

    async def _wait_for_handover_end(self, volume: str, handover: Handover) -> str:
        """Wait until the handover finishes or is cancelled, and return "". If waiting is futile, return the reason."""
        led_at_s = trio.current_time()
        while (group := self._find_group_if_written_here(volume)) is not None and group.handover is not None:
            if group.handover.since_s != handover.since_s:
                break
            target = self._fsm.state.nodes.get(handover.to)
            if target is not None and target.status is NodeStatus.RESTARTING:
                return f"node {handover.to} is stopping, too"
            if self._has_leader():
                led_at_s = trio.current_time()
            elif trio.current_time() - led_at_s >= LEADERLESS_S:
                return "the cluster has no leader"
            with trio.move_on_after(_POLL_S):
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        return ""

    async def _cancel_handover(self, volume: str, problem: str) -> None:
        """Cancel this shutdown's handover, which would otherwise stop the apps again after the reboot."""
        group = self._find_group_if_written_here(volume)
        if group is None or group.handover is None or group.handover.reason != "shutdown":
            return
        try:
            await self._proposer.propose(CancelHandover(volume, group.handover.since_s, problem), timeout_s=_PROPOSE_S)
        except ConsensusError as error:
            log.warning("move_not_cancelled", volume=volume, reason=str(error))


def _list_nearly_synced_target_nodes(state: State, group: VolumeGroup) -> list[str]:
    """Return the target nodes that need only an incremental sync. A full copy is unlikely to finish in time."""
    current = list_intact_mirrors(state, group)
    return [
        each
        for each in list_handover_target_nodes(
            state, group, CoMountedVolumesCache(state).make_host_evaluator(group.volumes)
        )
        if each in current
    ]
