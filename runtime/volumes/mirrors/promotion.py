"""Promotes a mirror's replicated snapshots to writable volumes, and reports which snapshots it has.

A round is a set of snapshots of a volume group at one instant. Methods raise VolumeError.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import structlog
import trio

from consensus.commands import ReportCopies, ReportReversion
from consensus.log.feature_levels import COMPARED_AGES
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import FoundCopy, copy_id, make_unique_engine_name
from consensus.queries.volumes.durable_responses import has_durable_routes
from runtime.engine.errors import EngineError
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.mirrors.lag_clock import measure_stamp_age_s, read_stamp
from runtime.volumes.mirrors.services import KeepRequest, MirrorStatus, PrepareRequest
from runtime.volumes.mirrors.store import MirrorStore, StoredRound
from runtime.volumes.mirrors.write_loss_tracker import WriteLossTracker
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeNotHere

log = structlog.get_logger()


ApplyLaterWrites = Callable[[str, StoredRound, str, Path], Awaitable[None]]
"""A function of `(key, round, engine name, directory)` that updates a newly created copy with any writes that this node
has from after the round. Raises VolumeError.
"""


class MirrorPromoter:
    def __init__(
        self,
        store: MirrorStore,
        provider: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        complete: ApplyLaterWrites,
    ) -> None:
        self._complete = complete
        self._store = store
        self._provider = provider
        self._cleaner = cleaner
        self._one_at_a_time = trio.Lock()

    async def report_newest_rounds(self, keys: list[str]) -> dict[str, MirrorStatus]:
        """Handle MIRROR_STATUS: return the newest complete round for each volume key."""
        await self._open_store()
        now, rounds = read_stamp(), {key: self._store.get_round(key) for key in keys}
        return {
            key: MirrorStatus(
                round=held.id,
                epoch=held.epoch,
                data_at_s=held.data_at_s,
                age_s=measure_stamp_age_s(held.since, now),
                snapshot=held.snapshot,
            )
            for key, held in rounds.items()
            if held is not None
        }

    async def prepare_writable_volumes(self, request: PrepareRequest) -> dict[str, str]:
        """Handle PREPARE: create writable volumes from the requested round, and return their engine names."""
        await self._open_store()
        group, node_id = self._provider.state().volume_groups.get(request.group), self._provider.node_id
        if group is None or group.epoch != request.epoch or node_id not in group.mirror_ids:
            raise VolumeBusy(f"node {node_id} is no longer assigned a replica of the volumes")
        rounds: dict[str, StoredRound] = {}
        for volume, key in group.keys.items():
            held = self._store.get_round(key)
            if held is None or held.id != request.rounds.get(volume):
                raise VolumeNotHere(f"node {node_id} does not have that snapshot of volume {volume!r}")
            rounds[key] = held
        # A user may delete the copies of an abandoned attempt, so each attempt needs different names.
        attempt = f"{group.epoch} {group.failover and group.failover.id} {group.handover and group.handover.since_s}"
        with self._store.pin(self._store.get_folder(key) / held.snapshot for key, held in rounds.items()):
            if has_durable_routes(self._provider.state(), group.namespace):
                await WriteLossTracker(self._store).record_takeover(rounds, request.intact_s)
            is_last = group.failover is None
            return {
                held.volume: await self.create_volume(key, held, attempt, is_last=is_last)
                for key, held in rounds.items()
            }

    async def keep_round(self, request: KeepRequest) -> None:
        """Handle KEEP_ROUND: retain this mirror's data, which is newer than the writer's, as separate copies.

        All volumes of the group are retained, since they belong together.
        """
        await self._open_store()
        provider = self._provider
        state = provider.state()
        group = state.volume_groups.get(request.group)
        if group is None or group.writer != request.writer:
            raise VolumeBusy(f"node {request.writer} is not known as the writer of these volumes")
        rounds = {key: held for key in group.keys.values() if (held := self._store.get_round(key)) is not None}
        is_known = state.feature_level >= COMPARED_AGES
        with self._store.pin(self._store.get_folder(key) / held.snapshot for key, held in rounds.items()):
            found = [
                FoundCopy(
                    volume=held.volume,
                    namespace=group.namespace,
                    engine_name=await self.create_volume(key, held, "newer than its writer"),
                    reason="newer" if is_known else "unknown",
                )
                for key, held in rounds.items()
            ]
        if any(copy_id(copy.engine_name) not in state.kept_copies for copy in found):
            log.warning("newer_copy_kept", volumes=group.volumes, writer=request.writer)
            if is_known:
                evidence = f"node {provider.node_id} has newer data of volume {strip_namespace(group.volumes[0])}"
                await provider.commit_volume_command(group.volumes[0], ReportReversion(request.writer, evidence))
            await provider.commit_volume_command(group.volumes[0], ReportCopies(provider.node_id, found=tuple(found)))

    async def create_volume(self, key: str, held: StoredRound, occasion: str, *, is_last: bool = False) -> str:
        """Create an engine volume from a round, and return its name. The same arguments return the same volume.

        Unless the cluster records the volume soon, it becomes a retained ("kept") copy. `is_last` says whether the
        round includes all writes, as in a planned move.
        """
        provider, seed = self._provider, f"{key} {held.snapshot} {occasion}"
        name = make_unique_engine_name(provider.cluster_id, provider.node_id, held.volume, seed, pooled=True)
        async with self._one_at_a_time:
            self._cleaner.mark_copy_filling(name)
            try:
                with self._translate_errors():
                    source = self._store.get_folder(key) / held.snapshot
                    created = await provider.create_from(held.volume, name, source, like=held.volume)
                if not is_last:
                    await self._complete(key, held, name, Path(created.path))
            finally:
                self._cleaner.filled(name)
        return name

    async def _open_store(self) -> None:
        if self._store.pool.exists:
            with self._translate_errors():
                await self._store.open()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, PoolUnavailable, EngineError) as error:
            raise VolumeError(f"on node {self._provider.node_id}: {error}") from error
