"""The daemon components that act where this node leads: the orchestrator, the stack drivers and their watchers."""

from functools import partial

from api.dispatch.call import SharedApiServices
from api.restores.contents import collect_namespace_contents
from consensus import clock
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from hivemind.backups.backup_run import BackupRunDeps
from hivemind.backups.backup_scheduler import BackupDriver
from hivemind.backups.restore_test_driver import RestoreTestDriver
from hivemind.backups.site_files import find_omitted_site_files
from hivemind.cluster.orchestrator_deps import CpuCounterReader, LogTailReader, RaftViewAdapter
from hivemind.node.components.cluster import ClusterComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.core import NodeCore
from hivemind.orchestrator.alerts.misplaced_data_alerts import MisplacedDataWatcher
from hivemind.orchestrator.alerts.owner_alerts import OwnerPermissionWatcher
from hivemind.orchestrator.alerts.secret_reference_alerts import SecretReferenceWatcher
from hivemind.orchestrator.apps.image_updates import ImageUpdateWatcher
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import OrchestratorDeps
from hivemind.orchestrator.loop import Orchestrator
from hivemind.orchestrator.volumes.automatic_mirrors import AutomaticMirrorController
from hivemind.orchestrator.volumes.controller import VolumeController
from hivemind.reboots.controller import RebootController
from hivemind.reboots.machine_rebooter import MachineRebooter
from hivemind.recovery.project_snapshot import add_compose_project_snapshot
from hivemind.stack_drivers.deploys import DeployDriver
from hivemind.stack_drivers.restores import RestoreDriver
from hivemind.stack_drivers.source_homes import SourceHomeRecorder
from runtime.backups.clusters.saved_states import verify_newest_state
from runtime.backups.registry_images import download_image_blobs, upload_image_blobs
from runtime.backups.repository_opener import RepositoryOpener
from runtime.container_gateway.client import ContainerGateway
from runtime.engine.docker.engine import DockerEngine
from runtime.proxy.sync import wait_for_proxies_to_sync
from runtime.supervision.supervisor import Component


def make_controllers(
    core: NodeCore,
    cluster: ClusterComponents,
    containers: ContainerGateway,
    repositories: RepositoryOpener,
    images: ImageComponents,
    services: SharedApiServices,
    open_secret: OpenSecret,
) -> list[Component]:
    """Return the controllers in start order. The last one runs the reboot command, and acts on every node."""
    fsm, proposer, raft, safe_mode = core.fsm, core.leader_proposer, RaftViewAdapter(core.raft), core.config.safe_mode
    volumes = VolumeController(fsm, proposer, raft, core.nodes, clock.now_s)
    image_updates = ImageUpdateWatcher(
        fsm,
        proposer,
        raft,
        resolve=services.deps.resolve_image,
        compare=services.deps.compare_images,
        scan=images.scans.scan,
        wall_s=clock.now_s,
    )
    backup_deps = BackupRunDeps(
        fsm=fsm,
        nodes=core.nodes,
        repositories=repositories,
        collect=partial(collect_namespace_contents, services.deps),
        store_images=lambda repository, versions: upload_image_blobs(repository, images.content, versions),
        add_project=add_compose_project_snapshot,
        find_omitted_files=partial(find_omitted_site_files, services),
    )
    misplaced_data = MisplacedDataWatcher(fsm, core.proposer, raft, open_secret, wall_s=clock.now_s)
    rebooter = MachineRebooter(
        fsm, core.nodes, daemon=core.boot_id, command=core.config.reboot_command, safe_mode=safe_mode
    )
    return [
        Component("orchestrator", _make_orchestrator(core, cluster, containers, open_secret).run),
        *_make_stack_drivers(core, containers, repositories, images, services, open_secret),
        Component("volume-groups", partial(volumes.run, safe_mode=safe_mode), optional=False),
        Component("replica-growth", AutomaticMirrorController(fsm, proposer, raft, core.nodes).run),
        Component("image-updates", image_updates.run, outbound=True),
        Component("stack-backups", BackupDriver(backup_deps, proposer, raft).run, outbound=True),
        Component("owners", OwnerPermissionWatcher(fsm, proposer, raft, wall_s=clock.now_s).run),
        Component("reference-alerts", SecretReferenceWatcher(fsm, proposer, raft, open_secret, wall_s=clock.now_s).run),
        Component("misplaced-data-alerts", misplaced_data.run),
        Component("reboots", RebootController(fsm, proposer, raft, core.nodes, clock.now_s).run),
        Component("reboot-command", rebooter.run),
    ]


def _make_stack_drivers(
    core: NodeCore,
    containers: ContainerGateway,
    repositories: RepositoryOpener,
    images: ImageComponents,
    services: SharedApiServices,
    open_secret: OpenSecret,
) -> list[Component]:
    proposer, raft = core.leader_proposer, RaftViewAdapter(core.raft)
    restores = RestoreDriver(
        core.node_id,
        services,
        proposer,
        raft,
        lambda access, versions: download_image_blobs(repositories.open(access), images.content, versions),
        lambda: wait_for_proxies_to_sync(core.nodes, core.fsm.state),
    )
    is_in_registry = images.pulls.is_in_registry if isinstance(core.engine, DockerEngine) else None
    return [
        Component(
            "stack-deploys",
            DeployDriver(services, proposer, raft, LogTailReader(containers, core.fsm, open_secret)).run,
        ),
        Component("source-homes", SourceHomeRecorder(services.deps, proposer, raft).run),
        Component("restores", restores.run),
        Component(
            "restore-tests", RestoreTestDriver(services, proposer, raft, is_in_registry, verify_newest_state).run
        ),
    ]


def _make_orchestrator(
    core: NodeCore, cluster: ClusterComponents, containers: ContainerGateway, open_secret: OpenSecret
) -> Orchestrator:
    config = core.config
    return Orchestrator(
        OrchestratorDeps(
            self_id=core.node_id,
            fsm=core.fsm,
            proposer=core.leader_proposer,
            raft=RaftViewAdapter(core.raft),
            members=cluster.members,
            ping=cluster.ping,
            cpu_times=CpuCounterReader(core.nodes),
            last_lines=LogTailReader(containers, core.fsm, open_secret),
            open_secret=open_secret,
        ),
        OrchestratorConfig(
            lost_after_s=config.lost_after_s,
            restart_grace_s=config.restart_grace_s,
            voter_grace_s=config.voter_grace_s,
            deploy_watch_s=config.deploy_watch_s,
        ),
    )
