"""The writer's side of a handover: the planned move of replicated volumes to one of their mirrors.

The writer sends rounds of snapshots while the apps run, has the apps stopped, sends a final round, and proposes the
switch. The cluster state records the current stage, so a restarted daemon resumes the move.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager

import structlog
import trio

from consensus.commands import CancelHandover, FinishHandover, StopForHandover
from consensus.log.feature_levels import VERIFIED_POOLS
from consensus.model.namespace import strip_namespace
from consensus.model.volume_group import Handover, VolumeGroup
from consensus.queries.operations.operation_conflicts import find_move_conflict
from consensus.queries.volumes.volume_groups import (
    find_initializing_replica,
    has_damaged_data_on_node,
    list_placed_group_tasks,
)
from consensus.replica.background_proposals import try_propose
from runtime.backoff import Backoff
from runtime.volumes.mirrors.image_prefetch import PULL_IMAGES
from runtime.volumes.mirrors.lag_clock import read_stamp
from runtime.volumes.mirrors.sender import DeliveredRound, ReplicationLink
from runtime.volumes.mirrors.services import PREPARE, VERIFY_REPLICAS, PrepareRequest
from runtime.volumes.mirrors.snapshot_rounds import SnapshotRounds
from runtime.volumes.mirrors.writer_deps import WriterDeps
from runtime.volumes.results import VolumeBusy, VolumeError
from runtime.waiting import wait_first

log = structlog.get_logger()

SHORT_ROUND_S = 1.0
"""The apps are stopped once a round takes no longer than this, since the final round will then be about as short."""
MAX_ROUNDS = 8
"""The apps are stopped after this many rounds at most. If they write as fast as the link sends, rounds never get
short.
"""
COPYING_TIMEOUT_S = 120.0
"""How long failures may persist, while the apps are running, before the move is abandoned."""
STOPPING_TIMEOUT_S = 15.0
"""How long failures may persist, while the apps are stopped, before the move is abandoned."""
_RETRY_S = 0.25


class _GivenUp(Exception):
    """The move cannot succeed and is abandoned. The message gives the reason."""


class HandoverRunner:
    """Executes `handover` for the volume group `group`, replicating over `link`.

    `engine_names` holds the engine name of each volume's live copy.
    """

    def __init__(
        self,
        group: VolumeGroup,
        handover: Handover,
        link: ReplicationLink,
        rounds: SnapshotRounds,
        engine_names: Mapping[str, str],
        deps: WriterDeps,
    ) -> None:
        self._group = group
        self._handover = handover
        self._link = link
        self._rounds = rounds
        self._engine_names = engine_names
        self._deps = deps

    async def run(self) -> None:
        """Complete or cancel the move. The caller cancels this task when the handover leaves the cluster state."""
        try:
            if not self._is_group_stopping():
                await self._copy_and_request_stop()
            await self._wait_for_tasks_to_stop()
            await self._switch_writer_with_retries()
        except _GivenUp as error:
            log.warning("move_given_up", volumes=self._group.volumes, to=self._handover.to, reason=str(error))
            cancel = CancelHandover(self._group.volumes[0], self._handover.since_s, str(error))
            while not (await try_propose(self._deps.proposer, cancel)).is_accepted:  # noqa: ASYNC110 (a leader may appear at any time)
                await trio.sleep(_RETRY_S)

    def _is_group_stopping(self) -> bool:
        group = self._deps.fsm.state.volume_groups.get(self._group.id)
        return group is not None and group.is_stopping

    async def _copy_and_request_stop(self) -> None:
        """Copy images and data to the target node, and then ask the cluster to stop the tasks."""
        await self._pull_images_on_target()
        await self._verify_target_replica()
        stop = StopForHandover(self._group.id, self._group.epoch, self._handover.since_s)
        reported = ""
        while not self._is_group_stopping():
            for _ in range(MAX_ROUNDS):
                if (await self._deliver_round(COPYING_TIMEOUT_S)).duration_s <= SHORT_ROUND_S:
                    break
            # An update may have changed the images during a long initial copy.
            await self._pull_images_on_target()
            if problem := (await try_propose(self._deps.proposer, stop)).problem:
                if problem != reported:
                    log.info("move_waits", volumes=self._group.volumes, reason=problem)
                reported = problem
                await self._wait_until_apps_may_stop()

    async def _verify_target_replica(self) -> None:
        """Check the target's replica for damage, and rebuild it if needed. Skipped at shutdown for lack of time."""
        if self._handover.reason == "shutdown" or not await self._list_damaged_replicas():
            return
        # The reply to the first round requests the rebuild, and the second round delivers it.
        for _ in range(2):
            await self._deliver_round(COPYING_TIMEOUT_S)
        if damaged := await self._list_damaged_replicas():
            raise _GivenUp(self._describe_damage(damaged))

    async def _list_damaged_replicas(self) -> list[str]:
        if self._deps.fsm.state.feature_level < VERIFIED_POOLS:
            return []
        try:
            return await self._deps.nodes.call(self._handover.to, VERIFY_REPLICAS, self._group.volumes)
        except VolumeError as error:
            # Continue: the rounds wait for a restarting node, and already known damage still stops the move.
            log.info("replica_not_verified", volumes=self._group.volumes, node=self._handover.to, reason=str(error))
            return []

    def _describe_damage(self, volumes: list[str]) -> str:
        return (
            f"the replica of volume {strip_namespace(volumes[0])} on node {self._handover.to} is damaged: see"
            " `hivemind alert ls`"
        )

    async def _wait_until_apps_may_stop(self) -> None:
        await trio.sleep(SHORT_ROUND_S)
        while self._must_delay_app_stop():
            await self._deps.fsm.watch.wait_past_index(self._deps.fsm.watch.index)

    def _must_delay_app_stop(self) -> bool:
        state = self._deps.fsm.state
        group = state.volume_groups.get(self._group.id, self._group)
        has_run = any(task.run for task in list_placed_group_tasks(state, group))
        return has_run or bool(find_initializing_replica(state, group) or find_move_conflict(state, group))

    async def _pull_images_on_target(self) -> None:
        give_up_s = trio.current_time() + COPYING_TIMEOUT_S
        pauses = Backoff(first_s=_RETRY_S, last_s=COPYING_TIMEOUT_S / 4)
        while True:
            try:
                return await self._deps.nodes.call(self._handover.to, PULL_IMAGES, self._group.id)
            except VolumeError as error:
                if trio.current_time() >= give_up_s:
                    raise _GivenUp(str(error)) from error
            await trio.sleep(pauses.next_delay_s())

    async def _deliver_round(self, patience_s: float) -> DeliveredRound:
        """Send a round with all writes so far. Raises _GivenUp if the link fails or is silent for `patience_s`."""
        link, began_s = self._link, trio.current_time()
        delivered: list[DeliveredRound] = []

        async def deliver() -> None:
            delivered.append(await link.deliver())

        async def lose_patience() -> None:
            # Give up only on a new failure: since an earlier one, a large copy may have made good progress.
            while not link.problem or link.failed_s < max(began_s, link.failing_s) + patience_s:
                if link.needs_person and link.failed_s >= began_s:
                    return
                silent_s = max(began_s, link.heard_at_s) + patience_s
                if trio.current_time() >= silent_s:
                    return
                with trio.move_on_at(silent_s):
                    await link.wait_changed()

        await wait_first(deliver, lose_patience)
        if not delivered:
            raise _GivenUp(link.problem or f"node {link.node_id} has not responded for {patience_s:g} s")
        return delivered[0]

    async def _wait_for_tasks_to_stop(self) -> None:
        """Wait for the group's tasks to stop. There is no timeout, since a database may need a long grace period."""
        while list_placed_group_tasks(self._deps.fsm.state, self._group):
            await self._deps.fsm.watch.wait_past_index(self._deps.fsm.watch.index)

    async def _switch_writer_with_retries(self) -> None:
        give_up_s = trio.current_time() + STOPPING_TIMEOUT_S
        while True:
            try:
                with self._lock_volumes():
                    problem = await self._try_switch_writer()
            except (VolumeError, OSError) as error:
                problem = str(error)
            if not problem:
                return
            if trio.current_time() >= give_up_s:
                raise _GivenUp(problem)
            await trio.sleep(_RETRY_S)

    @contextmanager
    def _lock_volumes(self) -> Iterator[None]:
        """Lock the volumes against container starts, restores and syncs. Raises VolumeBusy."""
        volumes = self._group.volumes
        if busy := [name for name in volumes if self._deps.uses.is_being_replaced_or_synced(name)]:
            raise VolumeBusy(f"volume {busy[0]!r} is being restored, or a deploy is copying files to it")
        with ExitStack() as stack:
            for name in volumes:
                stack.enter_context(self._deps.uses.replacing(name))
            self._deps.cleaner.in_use.update(volumes)
            try:
                yield
            finally:
                self._deps.cleaner.in_use -= Counter(volumes)

    async def _try_switch_writer(self) -> str:
        """Try to make the target the writer. Return "" on success, otherwise the reason.

        May also raise VolumeError or OSError.
        """
        group = self._group
        if damaged := [
            name for name in group.volumes if has_damaged_data_on_node(self._deps.fsm.state, [name], self._handover.to)
        ]:
            return self._describe_damage(damaged)
        for name in group.volumes:
            await self._deps.uses.require_unused(name)
            # Record this before the round, so that a write that starts during the round keeps this copy from being
            # removed.
            self._deps.uses.record_copy_sent(name, self._engine_names[name])
        # Sync first: a snapshot may miss a page that was modified again while the kernel was writing it back.
        await self._deps.store.sync(trio.current_time())
        since = read_stamp()
        last = await self._deliver_round(STOPPING_TIMEOUT_S)
        is_still = (await self._deliver_round(STOPPING_TIMEOUT_S)).round == last.round
        if not (is_still and await self._rounds.record_own(last.round, group.keys, group.epoch, since)):
            return f"a program on node {group.writer} still writes to the volumes, although their apps are stopped"
        request = PrepareRequest(
            group=group.id,
            epoch=group.epoch,
            rounds=dict.fromkeys(group.keys, last.round),
            intact_s=await self._deps.continuity.measure(group.keys.values()),
        )
        engine_names = await self._deps.nodes.call(self._handover.to, PREPARE, request)
        finish = FinishHandover(group.id, group.epoch, self._handover.since_s, engine_names)
        return (await try_propose(self._deps.proposer, finish)).problem
