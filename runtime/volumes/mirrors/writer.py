"""Runs replication on a volume group's writer node for one epoch of the group.

It maintains a link to each mirror, reports the mirrors' state to the cluster, and executes any handover (planned move).
"""

from collections.abc import Hashable, Mapping, Sequence
from functools import partial
from pathlib import Path

import trio

from consensus.commands import ReportMirror
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import Handover, Mirror, VolumeGroup
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.durable_responses import find_sync_interval_s
from consensus.replica.background_proposals import try_propose
from consensus.store.state import State
from runtime.engine.errors import EngineError
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.freezer import find_freezer_files
from runtime.volumes.mirrors.handover import HandoverRunner
from runtime.volumes.mirrors.sender import ReplicationLink
from runtime.volumes.mirrors.snapshot_rounds import SnapshotRounds
from runtime.volumes.mirrors.wire import Follow
from runtime.volumes.mirrors.writer_deps import WriterDeps


def map_live_engine_volume_names(state: State, group: VolumeGroup) -> dict[str, str] | None:
    """Return the engine names of the group's live copies by volume, or None unless all are in the writer's pool."""
    copies = [find_live_copy(state, name, group.writer) for name in group.volumes]
    names = {
        each.volume: each.engine_name
        for each in copies
        if each and each.status == "present" and is_pooled(each.engine_name)
    }
    return names if len(names) == len(copies) else None


class VolumeGroupReplicator:
    """Replicates one volume group, for as long as its epoch, its keys and `engine_names` stay the same.

    Attributes:
        group: the group's record as of the last `update`.
        links: the replication links, by mirror node.
    """

    def __init__(self, group: VolumeGroup, engine_names: Mapping[str, str], deps: WriterDeps) -> None:
        self.group = group
        self.links: dict[str, ReplicationLink] = {}
        self._engine_names = engine_names
        self._deps = deps
        self._changed = trio.Event()

    def update(self, group: VolumeGroup) -> None:
        """Apply a change to the group's mirrors or handover."""
        if group != self.group:
            self.group = group
            self._changed.set()

    async def run(self) -> None:
        """Run until cancelled."""
        store, keys = self._deps.store, self.group.keys
        subvolumes = {key: store.pool.get_subvolume_path(self._engine_names[name]) for name, key in keys.items()}
        is_exact = partial(self._deps.tickets.is_serving, self.group.id, self.group.epoch)
        # The block is cancelled if another task, acting on an older state, takes ownership of one of the volume keys.
        while True:
            async with store.take_ownership(subvolumes), trio.open_nursery() as nursery:
                rounds = SnapshotRounds(
                    store, subvolumes, lambda: self.group.mirror_ids, self._find_freezer_files, is_exact
                )
                workers, self.links = KeyedTaskSet(nursery), {}
                while True:
                    self._changed = trio.Event()
                    workers.update(self._plan_link_workers(rounds))
                    await self._changed.wait()
            await trio.sleep(self._deps.period_s)

    def _plan_link_workers(self, rounds: SnapshotRounds) -> dict[Hashable, tuple[str, Work]]:
        group, deps = self.group, self._deps
        follow, unit = Follow(group.id, group.epoch, group.keys), f"volume {group.volumes[0]}"
        notify = partial(deps.tickets.notify, group.id, group.epoch)
        self.links = {
            node_id: self.links.get(node_id)
            or ReplicationLink(deps.nodes, node_id, follow, rounds, deps.period_s, self._get_sync_interval_s, notify)
            for node_id in group.mirror_ids
        }
        wanted: dict[Hashable, tuple[str, Work]] = {}
        for link in self.links.values():
            wanted[link, "rounds"] = unit, link.run
            wanted[link, "reports"] = unit, partial(self._report_mirror_state, link)
        if (handover := group.handover) is not None and handover.to in self.links:
            link = self.links[handover.to]
            wanted[link, handover.since_s] = unit, partial(self._hand_over, handover, link, rounds)
        else:
            wanted["no handover"] = unit, rounds.drop_local_round
        return wanted

    def _get_sync_interval_s(self) -> float:
        return find_sync_interval_s(self._deps.fsm.state, self.group)

    async def _report_mirror_state(self, link: ReplicationLink) -> None:
        """Report to the cluster whether a mirror is current. A failed report is retried after the next round."""
        while True:
            await link.wait_changed()
            group, is_current = self.group, link.is_current
            if is_current is not None and Mirror(link.node_id, not is_current) in group.mirrors:
                await try_propose(self._deps.proposer, ReportMirror(group.id, group.epoch, link.node_id, is_current))

    async def _hand_over(self, handover: Handover, link: ReplicationLink, rounds: SnapshotRounds) -> None:
        await HandoverRunner(self.group, handover, link, rounds, self._engine_names, self._deps).run()

    async def _find_freezer_files(self) -> Sequence[Path]:
        try:
            containers = await self._deps.engine.list({})
        except EngineError as error:
            raise OSError(f"the container engine does not respond: {error}") from error
        return await self._deps.store.run_blocking(find_freezer_files, containers, set(self._engine_names.values()))
