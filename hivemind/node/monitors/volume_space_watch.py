"""Keeps an alert raised for each volume that is full or nearly full on this node."""

import operator
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import structlog
import trio

from consensus import clock
from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_copies import is_pooled, live_copy_id
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed, list_full_volumes
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.engine.errors import EngineError
from runtime.node.disks import DiskSpace
from runtime.supervision.error_boundary import collect_skipping_failures
from runtime.volumes.free_space import VolumeFreeSpaceMeter, map_writers

log = structlog.get_logger()

CHECK_INTERVAL_S = 5.0
REFRESH_S = 60.0
"""How often the numbers in active alerts are updated. Each update is a Raft log entry."""
FULL_ROOM, NEARLY_FULL_ROOM, RECOVERED_ROOM = 0.2, 2.0, 2.4
"""The free-space thresholds (`DiskSpace.free_to_minimum_ratio`) for full, nearly full and recovered. They correspond to
1 %, 10 % and 12 % free, capped at 1, 10 and 12 GiB.
"""
_KIND = AlertKind.VOLUME_FULL
_MAX_LISTED_APPS = 3


def make_low_space_alert(
    volume: Volume, node_id: str, users: Sequence[str], disk: DiskSpace, *, raised: bool, pooled: bool = False
) -> ObservedProblem | None:
    """Return the alert for a volume that is low on space, or None if it has enough.

    `raised` says whether the alert is already active, in which case more free space is needed to clear it.
    """
    if disk.free_to_minimum_ratio >= (RECOVERED_ROOM if raised else NEARLY_FULL_ROOM):
        return None
    is_full = disk.free_to_minimum_ratio < FULL_ROOM
    named = ", ".join(users[:_MAX_LISTED_APPS])
    if len(users) > _MAX_LISTED_APPS:
        named += f" and {len(users) - _MAX_LISTED_APPS} more"
    # Without a quota the file system reports the whole disk. Quotas are rounded up to whole blocks.
    if volume.size_bytes is not None and abs(disk.total - volume.size_bytes) < 1 << 20:
        update = f"hivemind volume update {format_for_command(volume.name, volume.namespace)}"
        where = "within its size limit"
        step = f"raise the limit with `{update} --size SIZE`"
        if not pooled:
            step = f"move it into the storage pool with `{update} --pooled`, and then {step}"
    elif pooled:
        where, step = (
            "in the storage pool",
            "delete snapshots or kept copies, free or enlarge its disk, or move the volume",
        )
    elif volume.is_remote:
        where, step = "on its server", "delete files in it, or give it more space on the server"
    else:
        where, step = "on its disk", "delete files in it, free or enlarge that disk, or move the data to another node"
    headline = (
        f"volume {volume.namespace}/{strip_namespace(volume.name)}{f', used by {named},' if named else ''}"
        f" is {'full' if is_full else 'nearly full'} on node {node_id}"
    )
    message = f"{headline}: {disk} {where}; {step} (`hivemind help disk-space` has the steps)"
    return ObservedProblem(
        Severity.CRITICAL if is_full else Severity.WARNING, f"volume/{volume.name}", message, headline
    )


def plan_volume_full_alerts(
    state: State,
    node_id: str,
    writers: Mapping[str, Sequence[Task]],
    disks: Mapping[str, DiskSpace | None],
    *,
    refresh: bool,
) -> list[RaiseAlert | ResolveAlert]:
    """Return the commands that make the volume alerts match `disks`.

    Unless `refresh` is set, an alert is not updated if only its numbers have changed.
    """

    def plan_volume(name: str) -> Iterator[RaiseAlert | ResolveAlert]:
        subject, volume, disk = live_copy_id(name, node_id), state.volumes.get(name), disks[name]
        alert, problem = state.alerts.get(_KIND.get_lifecycle_id(subject)), None
        if volume is not None and disk is not None:
            users = sorted({strip_namespace(task.app) for task in writers.get(name, ())})
            copy = find_live_copy(state, name, node_id)
            pooled = copy is not None and is_pooled(copy.engine_name)
            problem = make_low_space_alert(volume, node_id, users, disk, raised=alert is not None, pooled=pooled)
        return reconcile_alert(state, _KIND, subject, problem, clock.now_s(), refresh=refresh)

    return collect_skipping_failures("volume", sorted(disks), plan_volume)


class VolumeSpaceWatch:
    """Measures the free space of this node's volumes, and raises and resolves their alerts.

    `caught_up` waits until the local state has caught up with the leader.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        space: VolumeFreeSpaceMeter,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._space = space
        self._caught_up = caught_up
        self._writers: dict[str, list[Task]] = {}
        self._inputs: tuple[object, ...] | None = None
        """The state tables from which `_writers` was computed."""
        self._chosen_for: object = None
        self._refresh_at_s = 0.0

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(CHECK_INTERVAL_S)
                state = self._fsm.state
                if state.feature_level >= ALERT_KINDS_SINCE[_KIND] and not is_node_lost_or_removed(
                    state, self._node_id
                ):
                    await self._check_free_space(state, nursery)

    async def _check_free_space(self, state: State, nursery: trio.Nursery) -> None:
        inputs = state.tasks, state.specs, state.volumes, state.app_volumes, state.task_volumes
        if self._inputs is None or any(map(operator.is_not, inputs, self._inputs, strict=True)):
            self._writers, self._inputs = map_writers(state, self._node_id), inputs
        writers = self._writers
        # A volume stays full when its app is stopped.
        raised = [name for name, node_id in list_full_volumes(state) if node_id == self._node_id]
        await self._refresh_volume_directories(state, {name: writers.get(name, []) for name in (*writers, *raised)})
        self._space.measure(state, nursery)
        refresh = trio.current_time() >= self._refresh_at_s
        if refresh:
            self._refresh_at_s = trio.current_time() + REFRESH_S
        await try_propose_all(
            self._proposer, plan_volume_full_alerts(state, self._node_id, writers, self._space.disks, refresh=refresh)
        )

    async def _refresh_volume_directories(self, state: State, watched: Mapping[str, Sequence[Task]]) -> None:
        """Look up the volumes' directories in the engine, but only after a change that may have moved them."""
        causes = {
            name: (
                state.volumes.get(name),
                find_live_copy(state, name, self._node_id),
                {(task.id, task.status.state) for task in tasks},
            )
            for name, tasks in watched.items()
        }
        if causes != self._chosen_for:
            try:
                await self._space.select_volumes(state, watched.keys())
            except EngineError as error:
                log.debug("volumes_not_listed", reason=str(error))
            else:
                self._chosen_for = causes
