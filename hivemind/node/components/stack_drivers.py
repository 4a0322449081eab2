"""The daemon components that deploy, back up and restore stacks where this node leads. They need the API's services."""

from functools import partial

from api.dispatch.call import SharedApiServices
from api.restores.contents import collect_namespace_contents
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from hivemind.backups.backup_run import BackupRunDeps
from hivemind.backups.backup_scheduler import BackupDriver
from hivemind.backups.restore_test_driver import RestoreTestDriver
from hivemind.backups.site_files import find_omitted_site_files
from hivemind.cluster.orchestrator_deps import LogTailReader, RaftViewAdapter
from hivemind.node.components.images import ImageComponents
from hivemind.node.core import NodeCore
from hivemind.recovery.project_snapshot import add_compose_project_snapshot
from hivemind.stack_drivers.deploys import DeployDriver
from hivemind.stack_drivers.restores import RestoreDriver
from hivemind.stack_drivers.source_homes import SourceHomeRecorder
from runtime.backups.clusters.saved_states import verify_newest_state
from runtime.backups.repository_opener import RepositoryOpener
from runtime.container_gateway.client import ContainerGateway
from runtime.engine.docker.engine import DockerEngine
from runtime.proxy.sync import wait_for_proxies_to_sync
from runtime.supervision.supervisor import Component
lazy from runtime.backups.registry_images import download_image_blobs, upload_image_blobs


def make_stack_drivers(
    core: NodeCore,
    containers: ContainerGateway,
    repositories: RepositoryOpener,
    images: ImageComponents,
    services: SharedApiServices,
    open_secret: OpenSecret,
) -> list[Component]:
    """Return the stack drivers in start order."""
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
    backup_deps = BackupRunDeps(
        fsm=core.fsm,
        nodes=core.nodes,
        repositories=repositories,
        collect=partial(collect_namespace_contents, services.deps),
        store_images=lambda repository, versions: upload_image_blobs(repository, images.content, versions),
        add_project=add_compose_project_snapshot,
        find_omitted_files=partial(find_omitted_site_files, services),
    )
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
        Component("stack-backups", BackupDriver(backup_deps, proposer, raft).run, outbound=True),
    ]
