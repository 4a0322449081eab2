"""The daemon components that provide the volumes which this node's containers mount."""

from collections.abc import Callable
from functools import partial

from hivemind.node.components.images import ImageComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.core import NodeCore
from runtime.ssrf_protection import UserUrlGuard
from runtime.volumes.folders.copies import FolderCopies
from runtime.volumes.folders.store import FolderStore
from runtime.volumes.mirrors.node import NodeVolumeReplication
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import list_task_volumes
from runtime.volumes.pool.growth import GrowthPolicy
from runtime.volumes.pool.location import get_pool_directory
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.pool.report import make_pool_reporter


class LocalVolumeComponents:
    """Builds the storage pool, the copies of project folders, and the `provider` that mounts them."""

    def __init__(
        self,
        core: NodeCore,
        keys: KeyComponents,
        images: ImageComponents,
        urls: UserUrlGuard,
        get_mirrors: Callable[[], NodeVolumeReplication],
    ) -> None:
        config, node_id, fsm = core.config, core.node_id, core.fsm
        self.pool = StoragePool(
            get_pool_directory(config.data_dir),
            growth=GrowthPolicy(max_bytes=config.pool_max_size),
            docker_host=core.docker_host,
        )
        self.pool_reporter = make_pool_reporter(
            node_id, core.boot_id, fsm, core.proposer, self.pool, lambda: get_mirrors().health.get_damage_report()
        )
        self.folders = folders = FolderStore(images.content, lambda: fsm.state, config.data_dir / "folder-syncs")
        self.folder_copies = FolderCopies(core.engine, folders, cluster_id=core.identity.cluster_id, node_id=node_id)
        self.provider = VolumeProvider(
            core.engine,
            cluster_id=core.identity.cluster_id,
            node_id=node_id,
            state=lambda: fsm.state,
            proposer=core.proposer,
            mounts=partial(list_task_volumes, fsm),
            unseal=keys.member_keys.unseal,
            urls=urls,
            pool=self.pool,
            provide_folder=self.folder_copies.ensure_local_copy,
        )
