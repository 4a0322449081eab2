"""Syncs the cluster's records of volume copies with this node's engine, and deletes discarded copies.

A copy is a volume's data on one node. Data is deleted only when the cluster state explicitly requests it
(`DiscardedCopy`). A volume that is missing from the state, or recorded on another node, is no reason to delete: such a
copy is reported, and retained until a user decides.
"""

import os
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import ReportCopies
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, CopySize, FoundCopy, copy_id, is_pooled
from consensus.queries.volumes.copy_records import find_live_copy, tracks_volume_copies
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError, VolumeInUse, VolumeNotFound
from runtime.supervision.problems import record_problem
from runtime.volumes.copying.directory_replacement import remove_left_over
from runtime.volumes.inventory import (
    InventoryDiff,
    belongs_to_earlier_volume,
    build_retained_copy_report,
    compare_copies_with_records,
)
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import ALIVE
from runtime.volumes.pool.volumes import PoolFailed
from runtime.volumes.sizes import measure
from runtime.volumes.sync.last_sync_record import migrate_sync_record

log = structlog.get_logger()

SETTLE_S = 60.0
"""How long a newly filled volume copy may be missing from the cluster state before it is reported as retained. Its log
entry may be late: this node may apply it later than the proposing node, or a new leader may commit it after the
proposer gave up.
"""
_MAX_COPIES_PER_REPORT = 200


def watched_tables(state: State) -> dict[str, object]:
    """Return the state tables that the cleaner watches, by name."""
    return state.select_fields("volumes", "live_copies", "kept_copies", "discarded_copies", "cluster", "removed_nodes")


class VolumeCopyReconciler:
    """Reports this node's volume copies to the cluster, and deletes discarded ones.

    Attributes:
        in_use: the number of operations that are reading or replacing each volume's data. A volume deleted during its
            backup is retained until the backup ends, so that the backup misses no files.
    """

    def __init__(self, engine: Engine, provider: VolumeProvider, proposer: Proposer) -> None:
        self._engine = engine
        self._provider = provider
        self._proposer = proposer
        self._node_id = provider.node_id
        self._own = labels.make_node_ownership_labels(provider.cluster_id, provider.node_id)
        self.in_use: Counter[str] = Counter()
        self._filled_until_s: dict[str, float] = {}
        self._inherited: frozenset[str] | None = None
        self._tidied: set[str] = set()
        self._sizes: dict[str, CopySize | None] = {}
        self._legacy: dict[str, Volume] = {}

    def mark_copy_filling(self, engine_name: str) -> None:
        """Record that a new copy, which the cluster does not know yet, is being filled with data."""
        self._filled_until_s[engine_name] = float("inf")

    def filled(self, engine_name: str) -> None:
        """Record that filling has ended. If still unrecorded after SETTLE_S, the copy is reported as retained."""
        self._filled_until_s[engine_name] = trio.current_time() + SETTLE_S

    async def reconcile_copies(self) -> None:
        """Reconcile the engine's volumes with the cluster's records once.

        Call this after the records change, and also periodically, since data may vanish at any time. The local cluster
        state should be up to date, or the reports are useless. Raises EngineError.
        """
        state = self._provider.state()
        await self._remove_stale_remote_volumes()
        pooled = await self._provider.list_pooled()
        volumes = {**await self._provider.list_unpooled(), **(pooled or {})}
        if self._inherited is None:
            self._inherited = frozenset(volumes)
        await self._clean_up_interrupted_restores(state, volumes)
        await self._provider.apply_size_limits(pooled or {})
        if not tracks_volume_copies(state):
            await self._remove_deleted_legacy_volumes(volumes)
            return
        findings = compare_copies_with_records(
            state, volumes, cluster_id=self._provider.cluster_id, node_id=self._node_id, inherited=self._inherited
        )
        if pooled is None:
            findings.absent = [copy for copy in findings.absent if not is_pooled(copy.engine_name)]
        await self._remove_discarded(findings)
        for claim in findings.claims:
            await try_propose(self._proposer, claim)
        # Report these before the sizes, which are slow to measure.
        for start in range(0, max(len(findings.present), len(findings.absent)), _MAX_COPIES_PER_REPORT):
            part = slice(start, start + _MAX_COPIES_PER_REPORT)
            await try_propose(
                self._proposer, ReportCopies(self._node_id, tuple(findings.present[part]), tuple(findings.absent[part]))
            )
        await self._report_retained_copies(findings.kept, volumes)

    async def _remove_discarded(self, findings: InventoryDiff) -> None:
        """Delete the copies that the cluster has discarded, and add the results to `findings`."""
        for order in findings.discarded:
            if self._provider.state().discarded_copies.get(order.id) != order:
                continue
            if order.moved and not self._provider.uses.is_unchanged_since_sent(order.volume, order.engine_name):
                findings.kept.append(build_retained_copy_report(order, "moved"))
            elif not self.in_use[order.volume] and await self._remove(order.engine_name, order.volume):
                findings.absent.append(CopyName(order.volume, order.engine_name))

    async def _report_retained_copies(self, kept: list[FoundCopy], volumes: Mapping[str, VolumeState]) -> None:
        now_s = trio.current_time()
        self._filled_until_s = {name: end_s for name, end_s in self._filled_until_s.items() if end_s > now_s}
        recorded = self._provider.state().kept_copies
        kept = [
            copy
            for copy in kept
            if copy.engine_name not in self._filled_until_s or copy_id(copy.engine_name) in recorded
        ]
        self._sizes = {
            copy.engine_name: self._sizes[copy.engine_name] for copy in kept if copy.engine_name in self._sizes
        }
        for copy in kept:
            row = recorded.get(copy_id(copy.engine_name))
            is_reported = row is not None and row.found and row.node_id == self._node_id
            size = await self._measure_copy_size(volumes[copy.engine_name], again=not is_reported)
            if row is None or not is_reported or row.size != size:
                await try_propose(self._proposer, ReportCopies(self._node_id, found=(replace(copy, size=size),)))

    async def _measure_copy_size(self, found: VolumeState, *, again: bool) -> CopySize | None:
        """Return a copy's size, measuring it only once unless `again` is set.

        The size is not cached while a container is still writing, as on a machine that has just come back.
        """
        if found.name in self._sizes and not again:
            return self._sizes[found.name]
        containers = await self._engine.list({})
        size = await trio.to_thread.run_sync(measure, Path(found.path), abandon_on_cancel=True)
        self._sizes.pop(found.name, None)
        if not any(each.status in ALIVE and found.name in each.writes for each in containers):
            self._sizes[found.name] = size
        return size

    async def _remove_stale_remote_volumes(self) -> None:
        """Remove the engine volumes of deleted NFS and network volumes. They hold only mount options, no data."""
        for found in await self._engine.list_volumes(self._own):
            name = found.labels.get(labels.VOLUME)
            if name is not None and found.on_demand:
                volume = self._provider.find(name)
                if volume is None or not volume.is_remote or belongs_to_earlier_volume(volume, found):
                    await self._remove(found.name, name)

    async def _remove_deleted_legacy_volumes(self, volumes: Mapping[str, VolumeState]) -> None:
        """Remove the data of deleted volumes below feature level 4, where the state has no deletion requests.

        If a volume that this daemon has seen on its node disappears from the state, a user has deleted it. All other
        copies are retained, and reported after the upgrade.
        """
        seen, present = self._legacy, self._provider.state().volumes
        self._legacy = {name: volume for name, volume in present.items() if volume.node_id == self._node_id}
        for found in volumes.values():
            name = found.labels[labels.VOLUME]
            if name not in seen or name in self._legacy or not self._own.items() <= found.labels.items():
                continue
            volume = self._provider.find(name)
            if volume is not None and (
                volume.node_id == self._node_id or volume.created_at_s == seen[name].created_at_s
            ):
                continue
            if self.in_use[name] or not await self._remove(found.name, name):
                self._legacy[name] = seen[name]

    async def _remove(self, engine_name: str, name: str) -> bool:
        """Remove an engine volume, and return whether it is gone. A container may still be using it."""
        try:
            await self._provider.remove(engine_name)
        except VolumeNotFound:
            return True
        except VolumeInUse:
            return False
        except EngineError as error:
            if error.temporary and not isinstance(error, PoolFailed):
                raise
            log.warning("volume_not_removed", volume=name, reason=str(error))
            record_problem("volume_not_removed", str(error), subject=name)
            return False
        log.info("volume_removed", volume=name, engine_name=engine_name)
        return True

    async def _clean_up_interrupted_restores(self, state: State, volumes: Mapping[str, VolumeState]) -> None:
        """Clean up after an interrupted restore, once per volume after each daemon start."""
        self._tidied &= volumes.keys()
        for found in volumes.values():
            name, directory = found.labels[labels.VOLUME], Path(found.path)
            if found.name in self._tidied or self.in_use[name]:
                continue
            copy = find_live_copy(state, name, self._node_id)
            if not self._own.items() <= found.labels.items() and (copy is None or copy.engine_name != found.name):
                continue
            self._tidied.add(found.name)
            if found.name not in (self._inherited or ()) or not os.access(directory.parent, os.W_OK):
                continue
            self.in_use[name] += 1
            try:
                await trio.to_thread.run_sync(remove_left_over, directory)
                await trio.to_thread.run_sync(migrate_sync_record, directory)
            except OSError as error:
                log.warning("volume_not_tidied", volume=name, reason=str(error))
            finally:
                self.in_use -= Counter([name])
