"""Runs volume replication on this node, both for volumes that it writes and for volumes that it mirrors.

It stays completely idle on a node without replicated volumes.
"""

from collections.abc import Awaitable, Callable, Hashable, Iterator

import structlog
import trio

from consensus.model.volume_group import SYNC_INTERVAL_S, VolumeGroup
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.engine.base import Engine
from runtime.images.image_pulls import ImagePuller
from runtime.peers.rpc import NodeRpc
from runtime.supervision.problems import record_problem
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.mirrors.cleaner import MirrorCleaner, list_discarded_volume_keys, list_used_keys
from runtime.volumes.mirrors.image_prefetch import PULL_IMAGES, MirrorImagePrefetcher
from runtime.volumes.mirrors.in_sync import InSyncDeps
from runtime.volumes.mirrors.lag_clock import measure_stamp_age_s, read_stamp
from runtime.volumes.mirrors.pool_health import PoolHealth
from runtime.volumes.mirrors.promises import MirrorPromises
from runtime.volumes.mirrors.promotion import ApplyLaterWrites, MirrorPromoter
from runtime.volumes.mirrors.receiver import ReplicationReceiver
from runtime.volumes.mirrors.sender import ReplicationLink
from runtime.volumes.mirrors.services import KEEP_ROUND, VERIFY_REPLICAS, MirrorStatus
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.mirrors.wire import SERVICE
from runtime.volumes.mirrors.write_confirmation import WriteConfirmationServer
from runtime.volumes.mirrors.write_loss_tracker import WriteLossTracker
from runtime.volumes.mirrors.writer import VolumeGroupReplicator, map_live_engine_volume_names
from runtime.volumes.mirrors.writer_deps import WriterDeps
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.pool.pool import PoolUnavailable, StoragePool

log = structlog.get_logger()

_CLEAN_RETRY_S = 10.0


class NodeVolumeReplication:
    """Wires up and runs the node's replication components. The constructor registers the mirror's peer services.

    `caught_up` returns once the local cluster state is up to date.
    """

    def __init__(
        self,
        *,
        fsm: StateMachine,
        proposer: Proposer,
        nodes: NodeRpc,
        engine: Engine,
        pool: StoragePool,
        provider: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        pulls: ImagePuller,
        caught_up: Callable[[], Awaitable[None]],
        complete: ApplyLaterWrites,
        is_unfenced: Callable[[], bool],
        period_s: float = SYNC_INTERVAL_S,
    ) -> None:
        self._node_id = node_id = nodes.node_id
        self._fsm = fsm
        self._caught_up = caught_up
        self.store = store = MirrorStore(pool)
        self.health = health = PoolHealth(node_id, provider.state, store, caught_up)
        continuity = WriteLossTracker(store)
        in_sync = InSyncDeps(
            fsm=fsm,
            proposer=proposer,
            find_link=self.find_link,
            measure_intact=continuity.measure,
            is_unfenced=is_unfenced,
        )
        self._deps = WriterDeps(
            fsm=fsm,
            proposer=proposer,
            nodes=nodes,
            engine=engine,
            store=store,
            uses=provider.uses,
            cleaner=cleaner,
            tickets=WriteConfirmationServer(nodes, in_sync),
            continuity=continuity,
            period_s=period_s,
        )
        self._writers: dict[Hashable, VolumeGroupReplicator] = {}
        self._images = MirrorImagePrefetcher(node_id, provider.state, pulls)
        self._has_groups = trio.Event()
        promoter = MirrorPromoter(store, provider, cleaner, complete)
        self._cleaner = MirrorCleaner(node_id, provider.state, proposer, store, promoter)

        async def report(keys: list[str]) -> dict[str, MirrorStatus]:
            return self._images.add_image_problems(await promoter.report_newest_rounds(keys))

        self._promises = MirrorPromises(nodes, provider.state, report=report, prepare=promoter.prepare_writable_volumes)
        nodes.serve(KEEP_ROUND, promoter.keep_round)
        nodes.serve(VERIFY_REPLICAS, health.verify_replicas)
        nodes.serve(PULL_IMAGES, self._images.pull)
        nodes.serve_stream(
            SERVICE,
            ReplicationReceiver(
                node_id, provider.state, store, health, self._promises.is_certain_no_failover_began
            ).serve,
        )

    def list_links(self) -> list[tuple[VolumeGroup, ReplicationLink]]:
        """Return the replication links of the volume groups that this node writes."""
        return [(writer.group, link) for writer in self._writers.values() for link in writer.links.values()]

    def find_link(self, group_id: str, epoch: int, node_id: str) -> ReplicationLink | None:
        links = (link for group, link in self.list_links() if (group.id, group.epoch) == (group_id, epoch))
        return next((link for link in links if link.node_id == node_id), None)

    def measure_remote_mirror_lags(self) -> dict[str, dict[str, float]]:
        """Return each mirror's replication lag in seconds, by group and node, for `LeaseRequest.lags`."""
        now_s, lags = trio.current_time(), dict[str, dict[str, float]]()
        for group, link in self.list_links():
            if link.delivered is not None:
                lags.setdefault(group.id, {})[link.node_id] = now_s - link.delivered.at_s
        return lags

    async def wait_until_writer(self) -> None:
        """Wait until this node is the writer of at least one volume group."""
        await self._has_groups.wait()

    def list_local_mirror_lags(self) -> Iterator[tuple[str, float]]:
        """Yield each volume that this node mirrors, with the age of its replicated data in seconds."""
        for group in self._fsm.state.volume_groups.values():
            for volume, key in group.keys.items() if self._node_id in group.mirror_ids else ():
                if (held := self.store.get_round(key)) is not None:
                    yield volume, measure_stamp_age_s(held.since, read_stamp())

    async def run(self) -> None:
        """Run until cancelled."""
        # A stale state may show this node as the writer of a group that it now only mirrors.
        await self._caught_up()
        self._promises.begin()
        changed, seen = trio.Event(), _select_watched_tables(self._fsm.state)

        def note_entry(_: object) -> None:
            if any(new is not old for new, old in zip(_select_watched_tables(self._fsm.state), seen, strict=True)):
                changed.set()

        self._fsm.add_write_listener(note_entry)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._deps.tickets.run)
                workers = KeyedTaskSet(nursery)
                while True:
                    changed, seen = trio.Event(), _select_watched_tables(self._fsm.state)
                    workers.update(self._plan_replication_workers(self._fsm.state))
                    await changed.wait()
        finally:
            self._fsm.remove_write_listener(note_entry)
            self._writers = {}

    def _plan_replication_workers(self, state: State) -> dict[Hashable, tuple[str, Work]]:
        earlier, self._writers = self._writers, {}
        wanted: dict[Hashable, tuple[str, Work]] = {}
        for group in state.volume_groups.values():
            if self._node_id in group.mirror_ids:
                wanted["images"] = "images for copies", self._images.run
            elif (
                group.writer == self._node_id
                and group.mirrors
                and (names := map_live_engine_volume_names(state, group))
            ):
                identity = (group.id, group.epoch, frozenset(group.keys.items()), frozenset(names.items()))
                writer = self._writers[identity] = earlier.get(identity) or VolumeGroupReplicator(
                    group, names, self._deps
                )
                writer.update(group)
                wanted[writer] = f"volume {group.volumes[0]}", writer.run
        if self._writers:
            self._has_groups.set()
        elif self._has_groups.is_set():
            self._has_groups = trio.Event()
        duties = (
            frozenset(list_used_keys(state, self._node_id)),
            frozenset(list_discarded_volume_keys(state, self._node_id)),
        )
        wanted[duties] = "unused copies", self._clean_up_unused_snapshots
        return wanted

    async def _clean_up_unused_snapshots(self) -> None:
        while True:
            try:
                if await self._cleaner.clean():
                    return
            except (OSError, PoolUnavailable) as error:
                log.warning("copies_not_cleaned", reason=str(error))
                record_problem("copies_not_cleaned", str(error), again_s=_CLEAN_RETRY_S)
            await trio.sleep(_CLEAN_RETRY_S)


def _select_watched_tables(state: State) -> tuple[object, ...]:
    """Return the state tables that determine this node's replication work. Compare them by identity."""
    return state.volume_groups, state.mirror_discards, state.live_copies if state.volume_groups else None
