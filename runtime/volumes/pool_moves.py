"""Moves volumes with existing data into this node's btrfs storage pool.

The cluster requests a move by recording a handover (a planned switch to other copies of a volume group) with the reason
`pool`. The files are copied in passes while the apps run, and once more after they have stopped. The old copies stay
live until the cluster accepts `FinishHandover`, so after a failure or crash at any earlier point, the apps still use
them.
"""

import errno
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus.commands import CancelHandover, FinishHandover, StopForHandover
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import copy_id, is_pooled, make_unique_engine_name
from consensus.model.volume_group import VolumeGroup
from consensus.queries.operations.operation_conflicts import find_move_conflict
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_initializing_replica, list_placed_group_tasks
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError, VolumeNotFound
from runtime.supervision.error_boundary import explain_unexpected_error, report_error
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.copying.tree_copy import QUIET_S, TreeCopy
from runtime.volumes.data import VolumeData
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import ALIVE
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable, StoragePool
from runtime.volumes.results import VolumeBusy, VolumeError
from runtime.volumes.sizes import count_allocated_bytes
from runtime.volumes.sync.last_sync_record import copy_sync_record

log = structlog.get_logger()

SHORT_PASS_S = 2.0
"""Once a pass takes less than this, the apps are stopped for the final pass."""
RETRY_S = 5.0
FAILURE_COOLDOWN_S = 3600.0
"""Cooldown after a move that stopped the apps and then failed. Further moves of the volumes fail immediately."""
_POLL_S = 0.1
_MAX_PASSES = 8
_CLEAN_UP_S = 10.0

Key = tuple[str, float]
"""Identifies a move by the volume group's ID and the start time of its handover."""


def is_worth_another_pass(durations_s: Sequence[float], short_s: float = SHORT_PASS_S) -> bool:
    """Return whether another copy pass would shorten the final one, given the durations of the passes so far.

    The second pass may re-read all files that were written shortly before the first, so its duration is not
    representative.
    """
    if not durations_s:
        return True
    if durations_s[-1] < short_s or len(durations_s) >= _MAX_PASSES:
        return False
    return len(durations_s) <= 3 or durations_s[-1] < 0.8 * durations_s[-2]


class PoolMoves:
    """Runs the pool moves that the cluster state assigns to this node.

    `caught_up` returns once the local cluster state is up to date.
    """

    def __init__(
        self,
        engine: Engine,
        provider: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        data: VolumeData,
        *,
        pool: StoragePool,
        fsm: StateMachine,
        proposer: Proposer,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._parts = _MoveContext(engine, provider, cleaner, data, pool, fsm, proposer, {})
        self._fsm = fsm
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                moves = _list_moves(self._fsm.state, self._parts.provider.node_id)
                workers.update({key: self._make_move_worker(key, moves[key]) for key in sorted(moves)})
                await self._fsm.wait_for_change(volume_groups=self._fsm.state.volume_groups)

    def _make_move_worker(self, key: Key, group: VolumeGroup) -> tuple[str, Work]:
        async def move() -> None:
            # Re-read the group, since the handover may have progressed before an error.
            present = _list_moves(self._fsm.state, self._parts.provider.node_id).get(key, group)
            await _Move(self._parts, present, key).run()

        return f"move of volume {group.volumes[0]} into the pool", move


def _list_moves(state: State, node_id: str) -> dict[Key, VolumeGroup]:
    return {
        (group.id, group.handover.since_s): group
        for group in state.volume_groups.values()
        if group.writer == node_id and group.handover is not None and group.handover.reason == "pool"
    }


class _MoveContext(Struct, frozen=True):
    """Dependencies and state shared by all moves.

    `late_failures` maps a volume to the end of its cooldown (FAILURE_COOLDOWN_S) and the reason for the failure.
    """

    engine: Engine
    provider: VolumeProvider
    cleaner: VolumeCopyReconciler
    data: VolumeData
    pool: StoragePool
    fsm: StateMachine
    proposer: Proposer
    late_failures: dict[str, tuple[float, str]]


class _StagedCopy(Struct, frozen=True):
    """The in-progress copy of `source`.

    It is in the pool's `tmp` directory, so a crash leaves nothing that looks like a volume.
    """

    source: VolumeState
    subvolume: Path
    tree: TreeCopy


class _Move:
    """The move of one volume group. Its task is cancelled when the handover leaves the state, for any reason."""

    def __init__(self, parts: _MoveContext, group: VolumeGroup, key: Key) -> None:
        self._parts = parts
        self._provider = provider = parts.provider
        self._key = key
        self._group = group
        self._staged: dict[str, _StagedCopy] = {}
        # The names are deterministic, so the next daemon can remove the leftovers of a crash.
        self._engine_names = {
            name: make_unique_engine_name(provider.cluster_id, provider.node_id, name, repr(key), pooled=True)
            for name in group.volumes
        }

    async def run(self) -> None:
        for engine_name in self._engine_names.values():
            self._parts.cleaner.mark_copy_filling(engine_name)
        try:
            await self._cancel_handover(await self._attempt_move())
        finally:
            with trio.move_on_after(_CLEAN_UP_S, shield=True):
                await self._clean_up()

    async def _attempt_move(self) -> str:
        """Move the volumes. Returns only on failure, with the reason; on success the task is cancelled."""
        if self._group.is_stopping:
            # The earlier passes are lost, and the stopped apps must not wait for a full copy.
            return "the daemon restarted during the move"
        failures, first = self._parts.late_failures, self._group.volumes[0]
        if first not in failures or failures[first][0] <= trio.current_time():
            failures.pop(first, None)
            problem = await self._copy_and_switch()
            if not self._get_current_group().is_stopping:
                return problem
            failures[first] = trio.current_time() + FAILURE_COOLDOWN_S, problem
        return failures[first][1]

    async def _copy_and_switch(self) -> str:
        try:
            await self._parts.pool.open()
            await self._copy_while_running()
            return await self._switch_to_pooled_copies()
        except (VolumeError, EngineError, PoolUnavailable) as error:
            return str(error)
        except OSError as error:
            return f"the files cannot be copied to the storage pool: {error}"
        except Exception as error:
            report_error(f"move of volume {self._group.volumes[0]} into the pool", error)
            return explain_unexpected_error(error)

    def _get_current_group(self) -> VolumeGroup:
        """Return the current or last known volume group. Fencing changes its epoch, and volumes may leave it."""
        self._group = _list_moves(self._provider.state(), self._provider.node_id).get(self._key, self._group)
        return self._group

    def _list_unpooled_volumes(self) -> list[str]:
        """Return the group's volumes that are not yet in the pool."""
        state, node_id = self._provider.state(), self._provider.node_id
        copies = (find_live_copy(state, name, node_id) for name in self._get_current_group().volumes)
        return [copy.volume for copy in copies if copy is not None and not is_pooled(copy.engine_name)]

    async def _copy_while_running(self) -> None:
        """Run copy passes until the cluster has stopped the apps.

        The cluster refuses to stop them while a job is running.
        """
        await self._create_staging_subvolumes()
        began_s, durations_s = trio.current_time(), list[float]()
        while not self._get_current_group().is_stopping:
            if len(durations_s) == 2:
                await trio.sleep_until(began_s + QUIET_S)
            before_s = trio.current_time()
            await self._run_copy_pass()
            durations_s.append(trio.current_time() - before_s)
            if not is_worth_another_pass(durations_s) and self._must_delay_app_stop():
                await self._wait_until(lambda: not self._must_delay_app_stop())
                # The earlier passes miss the writes made during the wait.
                began_s, durations_s = trio.current_time(), []
            elif not is_worth_another_pass(durations_s):
                await self._reject_unmanaged_writers()
                await try_propose(
                    self._parts.proposer, StopForHandover(self._group.id, self._get_current_group().epoch, self._key[1])
                )
                with trio.move_on_after(RETRY_S + 4 * durations_s[-1]):
                    await self._wait_until(lambda: self._get_current_group().is_stopping)

    def _must_delay_app_stop(self) -> bool:
        state, group = self._provider.state(), self._get_current_group()
        return bool(find_initializing_replica(state, group) or find_move_conflict(state, group))

    async def _wait_until(self, is_reached: Callable[[], bool]) -> None:
        watch = self._parts.fsm.watch
        index = watch.index
        while not is_reached():
            index = await watch.wait_past_index(index)

    async def _create_staging_subvolumes(self) -> None:
        """Check that the data fits, and create an empty subvolume for each volume."""
        pool, total_bytes = self._parts.pool, 0
        for name in self._list_unpooled_volumes():
            source = await self._parts.data.find_accessible_copy(name)
            total_bytes += await self._measure_within_size_limit(name, source)
            subvolume = pool.root / "tmp" / f"move-{secrets.token_hex(8)}"
            await trio.to_thread.run_sync(btrfs.create_subvolume, subvolume)
            tree = TreeCopy(Path(source.path), subvolume, checkpoint=trio.from_thread.check_cancelled)
            self._staged[name] = _StagedCopy(source, subvolume, tree)
        await pool.ensure_free_space(total_bytes)

    async def _measure_within_size_limit(self, name: str, source: VolumeState) -> int:
        """Return the volume's allocated bytes.

        Raises OSError if that exceeds its size limit, which the pool enforces.
        """
        used_bytes = await trio.to_thread.run_sync(count_allocated_bytes, Path(source.path), abandon_on_cancel=True)
        volume = self._provider.find(name)
        if volume is not None and volume.size_bytes is not None and used_bytes > volume.size_bytes:
            raise OSError(
                errno.EDQUOT, f"volume {strip_namespace(name)} has {used_bytes} bytes, more than its size {volume.size}"
            )
        return used_bytes

    async def _run_copy_pass(self) -> bool:
        """Run one copy pass over all volumes, and return whether no concurrent change was detected."""
        exact = [
            await trio.to_thread.run_sync(self._staged[name].tree.run_copy_pass)
            for name in self._list_unpooled_volumes()
        ]
        # Sync after early passes too, so that little is left to write while the apps are stopped.
        await trio.to_thread.run_sync(btrfs.sync, self._parts.pool.root)
        return all(exact)

    async def _reject_unmanaged_writers(self) -> None:
        """Raise VolumeBusy if a container that this node does not manage writes to the volumes."""
        for container, own in await self._list_writing_containers():
            if not own:
                raise VolumeBusy(f"container {container}, which this node does not manage, writes to the volumes")

    async def _list_writing_containers(self) -> list[tuple[str, bool]]:
        """Return the name of each container that writes to the old copies, and whether this node manages it."""
        sources, provider = {each.source.name for each in self._staged.values()}, self._provider
        return [
            (container.name, labels.belongs_to_this_node(container.labels, provider.cluster_id, provider.node_id))
            for container in await self._parts.engine.list({})
            if container.status in ALIVE and not sources.isdisjoint(container.writes)
        ]

    async def _switch_to_pooled_copies(self) -> str:
        """Run the final pass, and ask the cluster to switch to the new copies. Returns only if the cluster refuses."""
        async with AsyncExitStack() as stack:
            for name in self._list_unpooled_volumes():
                await stack.enter_async_context(self._parts.data.block_new_writers(name))
            stack.callback(self._mark_old_copies_superseded)
            # Also check the engine below: a container may outlive the cluster's record of its task.
            await self._wait_until(
                lambda: not list_placed_group_tasks(self._provider.state(), self._get_current_group())
            )
            while await self._list_writing_containers():
                await self._reject_unmanaged_writers()
                await trio.sleep(_POLL_S)
            names = self._list_unpooled_volumes()
            for name in names:
                await self._provider.uses.require_unused(name)
            if not await self._run_copy_pass():
                raise VolumeBusy("files have changed although no container of the volumes was running")
            for name in names:
                await self._create_pooled_copy(name, self._staged[name])
            return await self._propose_finish_handover()

    def _mark_old_copies_superseded(self) -> None:
        """Mark the old copies as superseded, so that restarting the apps here does not count as a write to them.

        Such a write would prevent their removal.
        """
        for name, engine_name in self._engine_names.items():
            copy = find_live_copy(self._provider.state(), name, self._provider.node_id)
            if copy is not None and copy.engine_name == engine_name:
                self._provider.uses.record_sent_copy_superseded(name)

    async def _create_pooled_copy(self, name: str, staged: _StagedCopy) -> None:
        if (await self._parts.data.find_accessible_copy(name)).name != staged.source.name:
            raise VolumeBusy(f"the data of volume {strip_namespace(name)!r} was replaced during the backup")
        created = await self._provider.create_from(name, self._engine_names[name], staged.subvolume, like=name)
        await trio.to_thread.run_sync(copy_sync_record, Path(staged.source.path), Path(created.path))
        self._provider.uses.record_copy_sent(name, staged.source.name)

    async def _propose_finish_handover(self) -> str:
        """Propose the switch. The cluster accepts it once the stopped tasks are reported as gone."""
        while True:
            await self._wait_until(
                lambda: not list_placed_group_tasks(self._provider.state(), self._get_current_group())
            )
            group, names = self._group, {name: self._engine_names[name] for name in self._list_unpooled_volumes()}
            attempt = await try_propose(
                self._parts.proposer, FinishHandover(group.id, group.epoch, self._key[1], names)
            )
            if attempt.is_refused and self._get_current_group() == group:
                return attempt.problem
            await trio.sleep(_POLL_S)

    async def _cancel_handover(self, problem: str) -> None:
        """Keep proposing to cancel the handover, until the state reflects that."""
        log.warning("volumes_not_pooled", volumes=self._group.volumes, reason=problem)
        while True:
            await try_propose(
                self._parts.proposer, CancelHandover(self._get_current_group().volumes[0], self._key[1], problem)
            )
            await trio.sleep(RETRY_S)

    async def _clean_up(self) -> None:
        """Remove the staging subvolumes, and any new copies that the cluster can no longer accept."""
        state, node_id = self._provider.state(), self._provider.node_id
        # While the handover is in the state, a FinishHandover that got no response may still be committed.
        unused = [] if self._key in _list_moves(state, node_id) else list(self._engine_names.values())
        live = {copy.engine_name for copy in state.live_copies.values()}
        try:
            for staged in self._staged.values():
                await trio.to_thread.run_sync(btrfs.delete_subvolume, staged.subvolume)
            for engine_name in unused:
                key = copy_id(engine_name)
                if engine_name not in live and key not in state.kept_copies and key not in state.discarded_copies:
                    with suppress(VolumeNotFound):
                        await self._provider.remove(engine_name)
        except (OSError, EngineError) as error:
            log.warning("pool_move_not_cleaned", volumes=self._group.volumes, reason=str(error))
        finally:
            for engine_name in self._engine_names.values():
                self._parts.cleaner.filled(engine_name)
