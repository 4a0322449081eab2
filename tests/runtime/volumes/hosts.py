"""Machines with real volume directories around one replicated state, and the steps that daemons and the API take."""

import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from api.formats.compose.loader.loading import FolderBackedVolume
from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume_group import StoragePoolReport
from consensus.outcomes import Refusal
from consensus.queries.backups.undo_copies import find_undo_copy
from consensus.replica import snapshot
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.replica.proposer import CommittedCommand
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.deploying.folder_origins import add_origins
from hivemind.deploying.folder_upload import index_folder
from runtime import labels
from runtime.engine.process.engine import ProcessEngine
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.data import VolumeData
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.results import ArrivedData
from runtime.volumes.sync.folder_plan import SyncReport
from tests.consensus.making import CLUSTER, Feed, facts, running
from tests.runtime.factories import make_volume_provider
from tests.runtime.volumes.sync.test_folder_sync import pack
from tests.support.pools import SMALL


class World:
    """The cluster's state. While `leaderless` is set, proposals of nodes fail."""

    def __init__(self, folder: Path, *, level: int = LEVEL, cluster_id: str = "c1") -> None:
        self.folder = folder
        self.feed = Feed(session=cluster_id, id=cluster_id, level=level)
        self.leaderless = False
        self.hosts: dict[str, Host] = {}
        self._joins = 0

    @property
    def state(self) -> State:
        return self.feed.state

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        await trio.lowlevel.checkpoint()
        if self.leaderless:
            raise Unavailable("no leader")
        return CommittedCommand(0, self.feed(command))

    def accepts(self, command: c.AnyCommand) -> bool:
        return not isinstance(self.feed(command), Refusal)

    def join(self, node_id: str, disk: str = "", pool: StoragePool | None = None) -> Host:
        """A machine joins. `disk` names its engine's directory, by default after the node."""
        self._joins += 1
        about = facts(self._joins)
        self.feed.accepted(c.AddNode(node_id, about), c.StartNode(node_id, boot_id=f"boot-{self._joins}", facts=about))
        if pool is not None:
            self.feed.accepted(c.ReportPool(StoragePoolReport(node_id=node_id, kind="file")))
        return Host(self, node_id, self.folder / (disk or node_id), pool)

    def lose(self, node_id: str) -> None:
        self.feed.accepted(c.SetNodeStatus(node_id=node_id, expected=NodeStatus.READY, status=NodeStatus.LOST))

    def bring_back(self, host: Host) -> Host:
        """The daemon starts again, without what it had in memory."""
        about = self.state.nodes[host.node_id].facts
        self.feed.accepted(c.StartNode(host.node_id, boot_id="again", facts=about))
        return Host(self, host.node_id, host.disk, host.pool and StoragePool(host.pool.directory, growth=SMALL))

    def backup(self) -> bytes:
        return self.feed.fsm.freeze()()

    def restore_cluster(self, backup: bytes, cluster_id: str) -> None:
        """As `hivemind admin restore`."""
        cluster = replace(CLUSTER, id=cluster_id, epoch=cluster_id)
        self.feed = Feed(StateMachine(), session=cluster_id)
        image = convert_backup_snapshot(snapshot.decode(backup), cluster, admin=None, time_s=1.0)
        self.feed.fsm.restore(b"".join(snapshot.encode(image)))

    def place(self, volume: str, node_id: str, **more: object) -> None:
        """Deploy the app of a volume, and place its replicas on the node."""
        namespace, _, name = volume.rpartition("/")
        mount = VolumeMount(name, "/data", per_replica=bool(more.pop("per_replica", False)))
        spec = AppSpec(name=f"app-{name}", namespace=namespace or "default", image="i", volumes=[mount], **more)
        self.feed.accepted(c.DeployApp(spec))
        self.place_waiting(node_id)

    def place_everywhere(self, volume: str) -> None:
        """Deploy a global app with a replica on each node."""
        self.feed.accepted(
            c.DeployApp(AppSpec(name="all", image="i", mode="global", volumes=[VolumeMount(volume, "/d")]))
        )
        self.feed.accepted(c.PlaceGlobalApp("all", sorted(self.state.nodes)))
        tasks = [self.state.tasks[each] for each in sorted(self.state.unplaced_task_ids)]
        self.feed.accepted(
            c.PlaceTasks(
                [c.Placement(task.id, task.bound_to) for task in sorted(tasks, key=lambda task: task.bound_to)]
            )
        )

    def place_waiting(self, node_id: str) -> None:
        self.feed.accepted(c.PlaceTasks([c.Placement(each, node_id) for each in sorted(self.state.unplaced_task_ids)]))

    def start_waiting(self, node_id: str) -> None:
        """Place the waiting tasks, and report them as ready, so that a move may stop them."""
        waiting = sorted(self.state.unplaced_task_ids)
        self.place_waiting(node_id)
        self.feed.report(running(), *waiting)

    def stop_apps(self) -> None:
        """Delete all apps, and end their tasks."""
        for app in sorted(self.state.apps):
            self.feed.accepted(c.DeleteApp(app))
        for task in list(self.state.tasks.values()):
            self.feed.accepted(c.ReportTasks(task.node_id, [], removed=[task.id]))
        assert not self.state.tasks


class Host:
    """The volume parts of one run of a daemon."""

    def __init__(self, world: World, node_id: str, disk: Path, pool: StoragePool | None = None) -> None:
        self.world, self.node_id, self.disk, self.pool = world, node_id, disk, pool
        world.hosts[node_id] = self
        self.engine = ProcessEngine(disk, address="127.0.0.1")
        self.provider = make_volume_provider(
            self.engine,
            cluster_id=world.state.cluster.id,
            node_id=node_id,
            state=lambda: world.state,
            proposer=world,
            mounts=lambda task_id: (),
            pool=pool,
        )
        self.cleaner = VolumeCopyReconciler(self.engine, self.provider, world)
        self.data = VolumeData(self.engine, self.provider, self.cleaner)

    async def mount(self, volume: str) -> Path:
        """The directory that a container would get. Raises as the start of a container does."""
        with self.provider.uses.guard_container_start([volume]):
            return Path((await self.provider.ensure_engine_volume(volume)).path)

    async def write(self, volume: str, row: str) -> None:
        """Run the volume's app here, which writes a row and is stopped again."""
        self.world.place(volume, self.node_id)
        try:
            (await self.mount(volume) / row).write_text(row)
        finally:
            self.world.stop_apps()

    async def rows(self, volume: str) -> set[str]:
        return {path.name for path in (await self.mount(volume)).iterdir()}

    async def clean(self) -> None:
        """Look until nothing changes, as the agent does."""
        for _ in range(5):
            index = self.world.feed.fsm.index
            await self.cleaner.reconcile_copies()
            if self.world.feed.fsm.index == index:
                return
        raise AssertionError(f"{self.node_id} does not stop reporting")

    async def backup(self, volume: str, **options: object) -> bytes:
        async with self.data.backup(volume, "zstd", **options) as pieces:
            return b"".join([piece async for piece in pieces])

    async def receive(self, volume: str, archive: bytes, *, moved: bool = False) -> c.BindVolume | None:
        """The first half of a restore or a move. Returns the command that the API would propose then."""
        before = self.world.state.volumes[volume].node_id
        done = await self.data.restore(volume, as_chunks(archive))
        if before == self.node_id and not done.engine_name:
            return None
        return c.BindVolume(volume, before, self.node_id, done.engine_name, moved=moved and bool(done.engine_name))

    def bind(self, volume: str, done: ArrivedData, cause: str = "a restore") -> None:
        """Make new data the volume's, as the API does after a restore or a rollback on the volume's node."""
        if done.engine_name:
            self.world.feed.accepted(c.BindVolume(volume, self.node_id, self.node_id, done.engine_name, cause=cause))

    async def sync(self, volume: str, folder: Path, **orders: object) -> SyncReport:
        """Copy the edits of a client's folder."""
        index, _ = add_origins(index_folder(FolderBackedVolume(folder)), folder, is_commit=False)
        index = replace(index, **orders)
        files = {
            each.content: (folder / path).read_bytes() for path, each in index.entries.items() if each.kind == "file"
        }
        archive = pack({"index.json": msgspec.json.encode(index), **files})
        return await self.data.sync(volume, as_chunks(archive.read()), dry_run=False)

    async def undo_sync(self, volume: str) -> None:
        """Revert the files of the newest partial copy, as the API does."""
        copy = find_undo_copy(self.world.state, self.world.state.volumes[volume])
        holder = self.world.hosts[copy.node_id]
        await self.data.undo_sync(volume, as_chunks(await holder.backup(volume, kept=copy.engine_name)))
        self.world.feed.accepted(c.DeleteKeptCopy(copy.id))

    async def restore(self, volume: str, archive: bytes, *, moved: bool = False) -> None:
        if command := await self.receive(volume, archive, moved=moved):
            self.world.feed.accepted(command)

    def copies(self) -> dict[str, frozenset[str]]:
        """The rows on the disk, by the engine's name of their copy."""
        return copies_on(self.disk)

    def prune(self) -> None:
        for name in self.copies():
            shutil.rmtree(self.disk / "volumes" / name)

    async def make_legacy(self, volume: str, row: str) -> None:
        """Create a volume as the released versions do."""
        cluster_id = self.provider.cluster_id
        own = {**labels.make_node_ownership_labels(cluster_id, self.node_id), labels.VOLUME: volume}
        name = f"hivemind-{cluster_id}-{self.node_id}-{volume}"
        await trio.Path((await self.engine.create_volume(name, labels=own)).path, row).write_text(row)


def copies_on(disk: Path) -> dict[str, frozenset[str]]:
    return {data.parent.name: frozenset(row.name for row in data.iterdir()) for data in disk.glob("volumes/[!.]*/data")}


async def as_chunks(archive: bytes) -> AsyncIterator[bytes]:
    yield archive
