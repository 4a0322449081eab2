"""The daemon components for images: pulls, builds, scans, the cluster's registry, and image cleanup."""

from collections.abc import Awaitable, Callable
from functools import partial

from consensus import clock
from hivemind.node.core import NodeCore
from runtime.backups.engine_images import EngineImageDeps, ImageLoader, ImageSaver
from runtime.backups.repository_opener import RepositoryOpener
from runtime.builds.build_router import BuildGateway
from runtime.builds.node_builder import NodeBuilder
from runtime.builds.step_limits import compute_step_limits
from runtime.engine.base import Engine
from runtime.engine.docker.build_step_cgroups import StepLimits
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.registry_login import RegistryLogins
from runtime.images.garbage_collector import ImageCleaner
from runtime.images.image_pulls import ImagePuller
from runtime.images.peer_images import PeerImages
from runtime.images.rpc_services import NodeImages
from runtime.images.temporary_image_tags import TemporaryImageTags
from runtime.node.conditions import NodeConditions
from runtime.registry.cluster_store import Content
from runtime.registry.distribution import DistributionApi
from runtime.registry.listener import RegistryListener
from runtime.registry.maintenance import RegistryMaintenance
from runtime.registry.peer_blob_server import PeerBlobServer
from runtime.registry.pull_source import ClusterImageSource
from runtime.registry.repository_paths import to_user_facing_name
from runtime.scanning.node_scanner import NodeImageScanner
from runtime.scanning.package_list_cache import PackageListCache
from runtime.scanning.running_images import RunningImageScanner
from runtime.scanning.scan_dispatch import ScanGateway
from runtime.scanning.trivy import Trivy
from runtime.scanning.trivy_databases import JavaDatabase, VulnerabilityDatabase, derive_java_repository
from runtime.supervision.supervisor import Component


class ImageComponents:
    """Builds the image components of a node.

    Attributes:
        pulls: pulls images for this node's containers, builds and pipelines.
        registry: serves the cluster's images to this node's engine. `distribution` responds to other clients.
        upkeep: maintains enough copies of the cluster's images.
        builds, scans: give the API access to the builds and scans of all nodes.
        step_limits: returns the resource limits of a build or pipeline step, by namespace.
    """

    def __init__(
        self,
        core: NodeCore,
        logins: RegistryLogins,
        conditions: NodeConditions,
        caught_up: Callable[[], Awaitable[None]],
        *,
        parallel_pulls: int,
    ) -> None:
        config, node_id, fsm, engine = core.config, core.node_id, core.fsm, core.engine
        docker = engine if isinstance(engine, DockerEngine) else None
        self.cleaner = ImageCleaner(
            engine,
            logins,
            fsm,
            node_id=node_id,
            folder=config.data_dir,
            local=core.engine_is_local,
            now_s=clock.now_s,
            caught_up=caught_up,
            free_cache=None if docker is None else docker.builds.prune_build_cache,
        )
        self.content = Content(
            folder=config.data_dir / "registry",
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
        )
        self.distribution = DistributionApi(self.content)
        self.registry = RegistryListener(self.distribution, bind=config.bind, port=config.registry_port)
        self.upkeep = RegistryMaintenance(node_id, fsm, core.proposer, self.content, caught_up)
        source = ClusterImageSource(lambda: fsm.state, self.registry, obstacle=_explain_registry_pull_blocker(core))
        lent_names = TemporaryImageTags(None if docker is None else docker.builds, config.data_dir)
        self.pulls = ImagePuller(
            engine, logins, self.cleaner, source, parallel_pulls=parallel_pulls, lent_names=lent_names
        )
        self.pulls.fetch = PeerImages(
            core.nodes,
            lambda: fsm.state,
            core.facts,
            engine,
            load=None if docker is None else docker.load_image,
            find=lambda request: self.pulls.ensure(request, lambda _: None, only_local=True),
        ).fetch
        most = StepLimits(cpu_cores=core.facts.cpu_cores, memory_bytes=core.facts.memory_bytes // 2)
        self.step_limits = lambda namespace: compute_step_limits(fsm.state, namespace, most)
        self.builder = NodeBuilder(
            node_id,
            docker.builds if docker is not None and core.engine_is_local else None,
            self.registry,
            self.content,
            self.cleaner,
            self.pulls,
            logins,
            conditions,
            self.step_limits,
        )
        self.builds = BuildGateway(
            local=self.builder,
            blobs=self.content.blobs,
            state=lambda: fsm.state,
            nodes=core.nodes,
        )
        self.local = NodeImages(engine, self.pulls, self.cleaner, partial(to_user_facing_name, self.registry.address))
        trivy = Trivy(None if config.trivy == "off" else config.trivy, config.data_dir / "trivy")
        vulnerabilities = VulnerabilityDatabase(trivy, config.trivy_db_repository, now_s=clock.now_s)
        java_repository = config.trivy_java_db_repository or derive_java_repository(config.trivy_db_repository)
        self._scans = NodeImageScanner(
            engine,
            self.pulls,
            trivy,
            vulnerabilities,
            JavaDatabase(trivy, java_repository, now_s=clock.now_s),
            PackageListCache(trivy.folder / "packages"),
            core.proposer,
            node_id=node_id,
            now_s=clock.now_s,
            feature_level=lambda: fsm.state.feature_level,
        )
        self._running_scans = RunningImageScanner(
            self._scans, vulnerabilities, fsm, node_id=node_id, caught_up=caught_up
        )
        self.scans = ScanGateway(core.nodes, self._scans, fsm)
        self.local.register_handlers(core.nodes)
        PeerBlobServer(self.content).register_handlers(core.nodes)

    def enable_image_backups(self, core: NodeCore, logins: RegistryLogins, repositories: RepositoryOpener) -> None:
        """Enable saving this engine's images to backups, and loading backed-up images that no registry or node has."""
        deps = EngineImageDeps(
            get_state=lambda: core.fsm.state,
            facts=core.facts,
            engine=core.engine,
            load=core.engine.load_image if isinstance(core.engine, DockerEngine) else None,
            pulls=self.pulls,
            records=self.cleaner.records,
            logins=logins,
            repositories=repositories,
            scratch=core.config.data_dir,
        )
        ImageSaver(deps, core.nodes)
        self.pulls.backups = ImageLoader(deps)

    def list_components(self) -> list[Component]:
        return [
            Component("lent-image-names", self.pulls.lent_names.run),
            Component("image-cleaner", self.cleaner.run),
            Component("registry-upkeep", self.upkeep.run),
            Component("image-scans", self._scans.run),
            Component("scheduled-scans", self._running_scans.run),
        ]


def _explain_registry_pull_blocker(core: NodeCore) -> str:
    """Return why the engine cannot pull from this node's registry, or "" if it can."""
    engine: Engine = core.engine
    if not isinstance(engine, DockerEngine):
        return "this node has no container engine that pulls images"
    if not core.engine_is_local:
        return f"this node's engine at {engine.networks.host} is on another machine, and the registry is on loopback"
    return ""
