"""The daemon components that act where this node leads: the orchestrator, and the other controllers and watchers."""

from functools import partial

from api.deps import Deps
from consensus import clock
from consensus.queries.apps.unresolved_secret_references import OpenSecret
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
from runtime.container_gateway.client import ContainerGateway
from runtime.supervision.supervisor import Component


def make_controllers(
    core: NodeCore,
    cluster: ClusterComponents,
    containers: ContainerGateway,
    images: ImageComponents,
    deps: Deps,
    open_secret: OpenSecret,
) -> list[Component]:
    """Return the controllers in start order. The last one runs the reboot command, and acts on every node."""
    fsm, proposer, raft, safe_mode = core.fsm, core.leader_proposer, RaftViewAdapter(core.raft), core.config.safe_mode
    volumes = VolumeController(fsm, proposer, raft, core.nodes, clock.now_s)
    image_updates = ImageUpdateWatcher(
        fsm,
        proposer,
        raft,
        resolve=deps.resolve_image,
        compare=deps.compare_images,
        scan=images.scans.scan,
        wall_s=clock.now_s,
    )
    misplaced_data = MisplacedDataWatcher(fsm, core.proposer, raft, open_secret, wall_s=clock.now_s)
    rebooter = MachineRebooter(
        fsm, core.nodes, daemon=core.boot_id, command=core.config.reboot_command, safe_mode=safe_mode
    )
    return [
        Component("orchestrator", _make_orchestrator(core, cluster, containers, open_secret).run),
        Component("volume-groups", partial(volumes.run, safe_mode=safe_mode), optional=False),
        Component("replica-growth", AutomaticMirrorController(fsm, proposer, raft, core.nodes).run),
        Component("image-updates", image_updates.run, outbound=True),
        Component("owners", OwnerPermissionWatcher(fsm, proposer, raft, wall_s=clock.now_s).run),
        Component("reference-alerts", SecretReferenceWatcher(fsm, proposer, raft, open_secret, wall_s=clock.now_s).run),
        Component("misplaced-data-alerts", misplaced_data.run),
        Component("reboots", RebootController(fsm, proposer, raft, core.nodes, clock.now_s).run),
        Component("reboot-command", rebooter.run),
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
