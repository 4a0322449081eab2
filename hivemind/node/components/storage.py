"""The daemon components that move, replicate and back up the data in this node's volumes."""

from collections.abc import Awaitable, Callable

from hivemind.node.components.backups import BackupComponents
from hivemind.node.components.containers import ContainerComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.components.network import NetworkComponents
from hivemind.node.core import NodeCore
from hivemind.node.monitors.mirror_lag_watch import MirrorLagWatch
from hivemind.node.monitors.volume_space_watch import VolumeSpaceWatch
from runtime.adoption.adoption_runner import AdoptionRunner
from runtime.adoption.inventory import ProjectInspector
from runtime.adoption.restart_alert import ProjectRestartWatch
from runtime.backups.repository_archive import open_archive
from runtime.databases.helper_containers import HelperContainers
from runtime.databases.node_component import NodeDatabases
from runtime.databases.supervisor import SupervisorDeps
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component
from runtime.volumes.data import VolumeData
from runtime.volumes.fence.override import OverrideFile
from runtime.volumes.free_space import VolumeFreeSpaceMeter
from runtime.volumes.gateway import VolumeGateway
from runtime.volumes.kept.unreplicated_files import UnreplicatedFiles
from runtime.volumes.mirrors.node import NodeVolumeReplication
from runtime.volumes.pool_moves import PoolMoves


class StorageComponents:
    """Builds volume replication, managed databases and backups. `gateway` gives access to the volumes of all nodes."""

    def __init__(
        self,
        core: NodeCore,
        containers: ContainerComponents,
        keys: KeyComponents,
        network: NetworkComponents,
        images: ImageComponents,
        urls: UserUrlGuard,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        config, node_id, fsm = core.config, core.node_id, core.fsm
        self._local, pool, provider = containers.volumes, containers.volumes.pool, containers.volumes.provider
        volume_data = VolumeData(core.engine, provider, containers.agent.volume_cleaner)
        self._movers = _make_data_movers(core, containers, network, images, volume_data, caught_up)
        self.backups: BackupComponents = BackupComponents(
            core, volume_data, keys, urls, caught_up, lambda: self.databases
        )
        self.gateway = VolumeGateway(core.nodes, volume_data, self.backups.volumes)
        self.mirrors: NodeVolumeReplication = NodeVolumeReplication(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            pool=pool,
            provider=provider,
            cleaner=containers.agent.volume_cleaner,
            pulls=images.pulls,
            caught_up=caught_up,
            complete=lambda *arguments: self.databases.receivers.add_wal_to_copy(*arguments),
            is_unfenced=OverrideFile(config.data_dir).taken.exists,
        )
        self._kept_files = UnreplicatedFiles(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            store=self.mirrors.store,
            data=volume_data,
            caught_up=caught_up,
        )
        database_deps = SupervisorDeps(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            open_archive=lambda volume, name: open_archive(
                self.backups.volumes, self.backups.repositories, fsm.state, volume, name
            ),
            find_link=self.mirrors.find_link,
            is_unfenced=OverrideFile(config.data_dir).taken.exists,
            locate_volume=volume_data.find_accessible_copy,
        )
        helpers = HelperContainers(core.engine, images.pulls, core.identity.cluster_id, node_id)
        self.databases: NodeDatabases = NodeDatabases(
            database_deps,
            helpers,
            volume_data,
            provider,
            containers.data_delivery,
            self.mirrors.store,
            config.data_dir,
            caught_up,
        )
        self._restores = self.backups.make_restore_components(core, provider, self.databases, caught_up)
        self._copy_watch = MirrorLagWatch(fsm, core.proposer, self.mirrors)
        space = VolumeFreeSpaceMeter(core.engine, core.identity.cluster_id, node_id, pool)
        self.volume_watch = (
            VolumeSpaceWatch(node_id, fsm, core.proposer, space, caught_up) if core.engine_is_local else None
        )

    def list_pool_components(self) -> list[Component]:
        return [
            Component("storage-pool", self._local.pool.run),
            Component("pool-health", self.mirrors.health.run),
            Component("pool-reports", self._local.pool_reporter.run),
        ]

    def list_components(self) -> list[Component]:
        """Return the components that start after the pool's, except `volume_watch`."""
        return [
            *self._movers,
            Component("folder-copies", self._local.folder_copies.run),
            *self.backups.list_components(),
            Component("kept-files", self._kept_files.run),
            Component("volume-copies", self.mirrors.run),
            Component("databases", self.databases.run),
            Component("copy-watch", self._copy_watch.run),
            *self._restores,
        ]


def _make_data_movers(
    core: NodeCore,
    containers: ContainerComponents,
    network: NetworkComponents,
    images: ImageComponents,
    volume_data: VolumeData,
    caught_up: Callable[[], Awaitable[None]],
) -> list[Component]:
    """Build the components that move volumes into the pool, and that adopt the data of Docker Compose projects."""
    node_id, fsm, pool = core.node_id, core.fsm, containers.volumes.pool
    pool_moves = PoolMoves(
        core.engine,
        containers.volumes.provider,
        containers.agent.volume_cleaner,
        volume_data,
        pool=pool,
        fsm=fsm,
        proposer=core.proposer,
        caught_up=caught_up,
    )
    ProjectInspector(core.engine, is_local=core.engine_is_local).register_rpcs(core.nodes)
    adoptions = AdoptionRunner(
        node_id,
        fsm=fsm,
        proposer=core.proposer,
        engine=core.engine,
        data=volume_data,
        pool=pool,
        pulls=images.pulls,
        report_ports=network.port_reporter.scan_and_report,
        caught_up=caught_up,
    )
    returns = ProjectRestartWatch(node_id, fsm, core.proposer, core.engine, caught_up)
    return [
        Component("pool-moves", pool_moves.run),
        Component("adoptions", adoptions.run),
        Component("adopted-projects", returns.run),
    ]
