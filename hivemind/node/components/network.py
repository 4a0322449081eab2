"""The daemon components for container networking: published ports, firewall rules, DNS and the overlay."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from consensus.commands import TaskReport
from consensus.model.overlay_network import OverlayMode
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.connection_reset import ConnectionResetter
from hivemind.cluster.dead_nodes import DeadNodes
from hivemind.cluster.lost_machine_probe import LostMachineProber
from hivemind.cluster.routing_state import RoutingStateView
from hivemind.cluster.silent_nodes import SilentNodes
from hivemind.node.core import NodeCore
from hivemind.node.host.overlay_network import ContainerNetwork, OverlayProbeTargets
from hivemind.peer.identity import FOLDER as IDENTITY_FOLDER
from membership import Membership, MemberState
from runtime import labels
from runtime.adoption.inventory import describe_container_using_port
from runtime.engine.docker.engine import DockerEngine
from runtime.network.client_admission import is_client_admitted
from runtime.network.dns import resolv_conf
from runtime.network.dns.address_lookup import is_resolver_address
from runtime.network.dns.server import Resolver
from runtime.network.dns.service import DnsService
from runtime.network.dns.standby_keeper import StandbyController, get_standby_socket_path
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.network.mesh import Mesh, MeshConfig
from runtime.network.nft.compiler import find_local_overlay_config
from runtime.network.nft.connection_resets import reset_connections
from runtime.network.nft_driver import NftablesController, NftablesControllerConfig
from runtime.network.occupied_port_reporter import OccupiedPortReporter, ports_in_use
from runtime.network.overlay import engine_rule_store, wireguard_keys
from runtime.network.overlay.driver import OverlayController
from runtime.network.overlay.kernel import HostKernel
from runtime.network.overlay.plan import BRIDGE
from runtime.network.overlay.prober import Prober
from runtime.network.overlay.reporter import make_overlay_reporter
from runtime.network.pings import ping
from runtime.network.port_failures import PortOpenFailureReporter
from runtime.network.port_restrictions import PortRestrictions
from runtime.node.conditions import NodeConditions
from runtime.proxy.ports import expand_bind_address
from runtime.supervision.supervisor import Component
lazy from runtime.network.overlay.open_routing import FileDecisionStore, OpenRouting


class NetworkComponents:
    """Builds the network components. `container_network` and `overlay` are None if the node has no overlay.

    `unreported` returns the task statuses that this node has not reported to the cluster yet. `members_changed` waits
    for the next change of a gossip member. `drained` waits until the proxies have no requests in flight to a task.
    """

    def __init__(
        self,
        core: NodeCore,
        membership: Membership,
        conditions: NodeConditions,
        caught_up: Callable[[], Awaitable[None]],
        *,
        unreported: Callable[[], Mapping[str, TaskReport]],
        members_changed: Callable[[], Awaitable[None]],
        ping_daemon: Callable[[str], Awaitable[object]],
        drained: Callable[[str], Awaitable[None]],
    ) -> None:
        config, node_id, fsm, channel = core.config, core.node_id, core.fsm, core.channel
        silent = SilentNodes(fsm, lambda: membership.members, members_changed, restart_grace_s=config.restart_grace_s)
        self._machines = machines = LostMachineProber(fsm, node_id, ping, silent)
        self._broken_connections = ConnectionResetter(fsm, node_id, machines, reset_connections, caught_up)
        self.traffic = traffic = RoutingStateView(
            fsm,
            node_id,
            unreported=unreported,
            heard=lambda: {name for name, member in membership.members.items() if member.state is MemberState.ALIVE},
            silent=silent,
            find_serving=machines.find_lost_nodes_still_serving,
            caught_up=caught_up,
            alone_after_s=config.offline_start_after_s,
        )
        restrictions = PortRestrictions()
        self.mesh = Mesh(
            node_id=node_id,
            fsm=traffic,
            peers=channel,
            rng=core.rng,
            config=MeshConfig(bind_address="::" if "::" in expand_bind_address(config.bind) else config.bind),
            local_overlay=find_local_overlay_config,
            closed=PortOpenFailureReporter(
                conditions,
                lambda port: fsm.state.find_app_publishing_port(port),
                partial(describe_container_using_port, core.engine),
            ),
            admits=partial(is_client_admitted, restrictions),
        )
        self.port_reporter = OccupiedPortReporter(
            node_id, core.boot_id, fsm, core.proposer, self.mesh, scan=partial(ports_in_use, config.bind)
        )
        self.packet_rules = packet_rules = NftablesController(
            node_id=node_id,
            fsm=traffic,
            mesh=self.mesh,
            bridge=BRIDGE,
            conditions=conditions,
            caught_up=caught_up,
            unreported=unreported,
            drained=drained,
            restrictions=restrictions,
            config=NftablesControllerConfig(longest_adoption_s=config.offline_start_after_s),
        )
        dead = DeadNodes(membership)
        self.resolver = resolver = _make_dns_resolver(traffic, dead, packet_rules)
        names = DnsService(resolver, _make_dns_standby_controller(core, traffic, dead), caught_up)
        targets = OverlayProbeTargets(fsm, membership)
        prober = Prober(
            targets.is_node_expected_to_respond, containers_of=targets.list_container_addresses, ping=ping_daemon
        )
        self.overlay = overlay = _make_overlay(core, names, prober, restrictions)
        if overlay is None:
            restrictions.set_versions(frozenset())
        self.container_network = (
            None
            if overlay is None
            else ContainerNetwork(
                overlay,
                names=names,
                dead=dead,
                prober=prober,
                reporter=make_overlay_reporter(node_id, core.boot_id, fsm, core.proposer, overlay),
                packet_rules=packet_rules,
                data_dir=config.data_dir,
            )
        )
        self.mesh.serve(channel)

    def list_pre_agent_components(self) -> list[Component]:
        """Return the components that must start before the agent, which attaches containers to the network."""
        overlay = () if self.container_network is None else self.container_network.list_components()
        return [Component("traffic-replica", self.traffic.run), *overlay]

    def list_components(self) -> list[Component]:
        parts = [Component("published-ports", self.mesh.run), Component("port-reports", self.port_reporter.run)]
        if self.overlay is not None:
            parts += [
                Component("lost-machines", self._machines.run),
                Component("connection-resets", self._broken_connections.run),
            ]
        return parts


def _make_dns_resolver(fsm: StateMachine, dead: DeadNodes, packet_rules: NftablesController) -> Resolver:
    upstream = UpstreamResolvers(lambda: resolv_conf.read_resolv_conf(partial(is_resolver_address, fsm.state)))
    return Resolver(fsm, dead=lambda: dead.ids, upstream=upstream, filter_=packet_rules)


def _make_dns_standby_controller(core: NodeCore, fsm: StateMachine, dead: DeadNodes) -> StandbyController:
    return StandbyController(
        fsm,
        cluster_id=core.identity.cluster_id,
        node_id=core.node_id,
        dead=lambda: dead.ids,
        identity=core.config.data_dir / IDENTITY_FOLDER,
        path=get_standby_socket_path(),
    )


def _make_overlay(
    core: NodeCore, names: DnsService, prober: Prober, restrictions: PortRestrictions
) -> OverlayController | None:
    """Build the overlay network, or return None if this node does not use it."""
    if core.facts.overlay is OverlayMode.OFF or not isinstance(core.engine, DockerEngine):
        return None
    return OverlayController(
        node_id=core.node_id,
        fsm=core.fsm,
        networks=core.engine.networks,
        kernel=HostKernel(wireguard_keys.load_or_create(core.config.data_dir)),
        labels=labels.make_node_ownership_labels(core.identity.cluster_id, core.node_id),
        names=names,
        probes=prober,
        rule_store=engine_rule_store.FileRuleStore(core.config.data_dir),
        open_routing=OpenRouting(FileDecisionStore(core.config.data_dir)),
        restrictions=restrictions,
    )
