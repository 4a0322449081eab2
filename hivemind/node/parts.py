"""The composition root: makes every part of a node and connects them.

    peer channel ─┬─ raft ── machine ── proposer ─┬─ api
    gossip ───────┘                               ├─ agent ── engine
                                                  ├─ mesh
                                                  └─ orchestrator (acts where this node leads)

`make_core` makes what needs no gossip, `open_gossip` the membership, and `Parts` all else, with the groups of parts in
image_parts.py, pipeline_parts.py, proxy_parts.py and export_parts.py. Nothing runs yet: `Daemon` (daemon.py) starts
and stops them.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial

import trio

from api import deps as api_deps
from api.auth.passwords import Argon2Hasher
from consensus.machine import Machine
from consensus.model.network import OverlayMode
from consensus.model.node import NodeFacts
from consensus.model.task import Task, TaskStatus
from consensus.proposer import ClusterProposer
from consensus.raft import RaftConfig, RaftNode
from hivemind.api_server import upkeep
from hivemind.api_server.compose_files import read_compose_file
from hivemind.api_server.image_resolver import ImageResolver, image_volumes
from hivemind.api_server.installer import Installer
from hivemind.api_server.nodes import ApiNodes
from hivemind.api_server.planning import Planner
from hivemind.api_server.server import ApiServer
from hivemind.api_server.tls import ApiCertificates
from hivemind.api_server.upkeep import Upkeep
from hivemind.certificates.uploads import Uploads
from hivemind.cloud.gateway import CloudProviders
from hivemind.cluster import forwarding, gossip_meta, orchestrator_deps, state_check, view
from hivemind.cluster.addresses import AddressBook
from hivemind.cluster.dead_nodes import DeadNodes
from hivemind.cluster.forwarding import Forwarding
from hivemind.cluster.gossip_exchange import GossipExchange, serve_exchanges
from hivemind.cluster.gossip_meta import GossipMeta, Intent
from hivemind.cluster.known_peers import KnownPeer, PeerKeeper
from hivemind.cluster.orchestrator_deps import CpuCounters, GossipMembers, LastLines, LeaderRaft, Ping
from hivemind.cluster.state_check import StateCheck
from hivemind.cluster.traffic_replica import TrafficReplica
from hivemind.cluster.view import ClusterView
from hivemind.config import DaemonConfig
from hivemind.credentials import password_reset
from hivemind.credentials.data_keys import DataKeys
from hivemind.credentials.gossip_keys import GossipKeys
from hivemind.credentials.identity_keeper import IdentityKeeper
from hivemind.credentials.member_key_rotation import MemberKeyRotation
from hivemind.credentials.mount_passwords import MountPasswordSealer
from hivemind.credentials.registry_logins import ClusterLogins
from hivemind.credentials.renewal import Renewal
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.secret_values import SecretValues
from hivemind.credentials.token_keys import TokenKeyRotation, TokenKeys
from hivemind.dashboard import static_files
from hivemind.exports.gateway import Exports
from hivemind.exports.tracer import RequestTracer
from hivemind.helm.service import HelmCharts
from hivemind.lifecycle import founding, leaving
from hivemind.lifecycle.admitting import Admissions
from hivemind.lifecycle.leaving import Leaving
from hivemind.lifecycle.listening import listening
from hivemind.lifecycle.presence import Presence
from hivemind.lifecycle.removal import Removal
from hivemind.manual.site import site
from hivemind.node.certificate_parts import CertificateParts
from hivemind.node.cloud_parts import CloudParts
from hivemind.node.container_network import ContainerNetwork, ProbeTargets
from hivemind.node.core import PEER_FAILURES, NodeCore
from hivemind.node.data_values import DataValues
from hivemind.node.export_parts import ExportParts, Tracing
from hivemind.node.fact_keeper import FactKeeper
from hivemind.node.failure_reporter import FailureReporter
from hivemind.node.image_parts import ImageParts
from hivemind.node.pipeline_parts import PipelineParts
from hivemind.node.proxy_parts import ProxyParts
from hivemind.node.secret_reader import SecretReader
from hivemind.observability import gossip_metrics, metrics
from hivemind.observability.container_metrics import of_usage
from hivemind.observability.dns_metrics import of_names
from hivemind.observability.export_metrics import of_exports
from hivemind.observability.loop_lag import LoopLag
from hivemind.observability.part_metrics import collect_part_metrics
from hivemind.observability.request_metrics import of_requests
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import Deps as OrchestratorDeps
from hivemind.orchestrator.loop import Orchestrator
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import FOLDER as IDENTITY_FOLDER
from hivemind.peer.identity import Identity
from membership import PRESETS, FileIncarnationStore, Keyring, Membership, MemberState, UdpTransport
from runtime import labels
from runtime.agent import Agent
from runtime.agent_config import AgentConfig, starts_for
from runtime.data_mounts.delivery import DataDelivery
from runtime.data_mounts.memory_folder import folder_of_node
from runtime.engine.base import Engine, EngineInfo
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.registry_login import RegistryLogins
from runtime.gateway.client import ContainerGateway
from runtime.gateway.local import NodeContainers
from runtime.gateway.server import GatewayServer
from runtime.history.gateway import UsageGateway
from runtime.history.sampler import UsageSampler
from runtime.logs.kept_logs import KeptLogs
from runtime.network.closed_ports import ClosedPorts
from runtime.network.dns import resolv_conf
from runtime.network.dns.addresses import is_resolver
from runtime.network.dns.server import Resolver
from runtime.network.dns.service import NameService
from runtime.network.dns.standby_keeper import StandbyKeeper, socket_path
from runtime.network.dns.upstream import Upstream
from runtime.network.mesh import Mesh, MeshConfig
from runtime.network.nft.compiler import local_overlay
from runtime.network.nft.driver import PacketRules, PacketRulesConfig
from runtime.network.overlay import keys, rule_store
from runtime.network.overlay.attachment import admit_all, default_network
from runtime.network.overlay.driver import Overlay
from runtime.network.overlay.kernel import HostKernel
from runtime.network.overlay.plan import BRIDGE
from runtime.network.overlay.prober import Prober
from runtime.network.overlay.reporter import overlay_reporter
from runtime.network.port_reporter import PortReporter, ports_in_use
from runtime.node.conditions import NodeConditions, condition_reporter
from runtime.node.disks import DiskWatch
from runtime.node.former_nodes import FormerNodes
from runtime.node.vitals import VitalsSampler
from runtime.pipelines.gateway import PipelineGateway
from runtime.proxy.gateway import RequestGateway
from runtime.supervision.failures import Failures
from runtime.supervision.supervisor import Part
from runtime.user_urls import UserUrls
from runtime.volumes.backups.runner import BackupRunner
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.gateway import VolumeGateway
from runtime.volumes.host_paths import HostPaths, path_reporter
from runtime.volumes.server import VolumeServer

_LEADER_PROPOSALS_WAIT_S = 0.5


def make_core(
    config: DaemonConfig,
    identity: Identity,
    facts: NodeFacts,
    *,
    gather_facts: Callable[[EngineInfo], NodeFacts],
    known_peers: Iterable[KnownPeer],
    engine: Engine,
    passwords: Argon2Hasher,
    loop_lag: LoopLag,
) -> NodeCore:
    """`known_peers`: where to find the other members until gossip or the replicated state says it."""
    rng, machine, boot_id = random.SystemRandom(), Machine(), secrets.token_hex(6)
    addresses = AddressBook(machine, known_peers)
    channel = PeerChannel(identity, bind=(config.bind, config.peer_port), resolve=addresses.resolve, rng=rng)
    raft = RaftNode(
        node_id=identity.node_id,
        data_dir=config.data_dir / "raft",
        links=channel,
        machine=machine,
        config=RaftConfig.local() if config.preset == "local" else RaftConfig(),
        rng=rng,
    )
    to_leader = Forwarding(raft, channel)
    channel.serve(forwarding.SERVICE, to_leader.serve)
    channel.listen(raft)
    session = f"{identity.node_id}-{boot_id}"
    return NodeCore(
        config=config,
        identity=identity,
        identity_keeper=IdentityKeeper(identity, config.data_dir),
        facts=facts,
        gather_facts=gather_facts,
        boot_id=boot_id,
        engine=engine,
        machine=machine,
        addresses=addresses,
        channel=channel,
        raft=raft,
        proposer=ClusterProposer(machine, to_leader.submit, session=session, leader_wait_s=config.leader_wait_s),
        leader_proposer=ClusterProposer(
            machine, to_leader.submit_here, session=f"{session}-leader", leader_wait_s=_LEADER_PROPOSALS_WAIT_S
        ),
        passwords=passwords,
        loop_lag=loop_lag,
        rng=rng,
    )


@asynccontextmanager
async def open_gossip(core: NodeCore) -> AsyncIterator[Membership]:
    """The membership over a UDP port that is closed at the end. Raises StartupError where the port cannot be bound."""
    config = core.config
    folder = config.data_dir / "membership"
    folder.mkdir(mode=0o700, exist_ok=True)
    with listening("gossip, --peer-port", config.bind, config.peer_port):
        transport = await UdpTransport.bind((config.bind, config.peer_port))
    async with transport as packets:
        yield Membership(
            PRESETS[config.preset](),
            name=core.node_id,
            address=(config.advertise, config.peer_port),
            meta=meta_of(core, Intent.NONE),
            keyring=Keyring.deserialise(core.identity.keyring),
            packets=packets,
            exchange=GossipExchange(core.channel),
            incarnations=FileIncarnationStore(folder / "incarnation"),
            rng=core.rng,
            save_keyring=core.identity_keeper.save_keyring,
        )


def meta_of(core: NodeCore, intent: Intent) -> bytes:
    """What this daemon tells about itself by gossip."""
    return gossip_meta.pack(
        GossipMeta(boot_id=core.boot_id, intent=intent, api_port=core.config.api_port, version=core.facts.version)
    )


class Parts:
    """All parts of a node, connected. The daemon supervises those of `list_parts`."""

    def __init__(self, core: NodeCore, membership: Membership) -> None:
        config, node_id, machine, channel = core.config, core.node_id, core.machine, core.channel
        self.membership = membership
        core.addresses.use_members(membership.members)
        self.known_peers = PeerKeeper(config.data_dir, machine, core.addresses.known_peers)
        self.state_check = _state_check(core, membership)
        core.raft.image_failed = self.state_check.report_damage
        self.cluster_view = ClusterView(
            core.raft,
            membership,
            machine,
            channel,
            unfit=lambda: self.state_check.unfit,
            failing_parts=lambda: self.failure_reporter.list_parts(),
        )
        self.failures = Failures()
        self.failure_reporter: FailureReporter = FailureReporter(
            node_id, machine, core.proposer, self.failures, self.cluster_view.caught_up, safe_mode=config.safe_mode
        )
        self.members = GossipMembers(membership)
        self.leaving = Leaving(
            node_id, machine, core.proposer, core.raft, membership, hand_over=lambda: self.images.upkeep.hand_over()
        )
        self.removal = Removal(machine, self.cluster_view, self.leaving, channel.removal_notices)
        self.presence = Presence(
            node_id, core.boot_id, core.facts, proposer=core.proposer, raft=core.raft, rng=core.rng
        )
        member_keys = MemberKeys(lambda: core.identity_keeper.identity.member_keys)
        self.member_key_rotation = MemberKeyRotation(core.identity_keeper, machine, core.proposer, channel, time.time)
        self.renewal = Renewal(core.identity_keeper, machine, channel)
        self.token_key_rotation = TokenKeyRotation(
            machine,
            core.proposer,
            leads=lambda: core.raft.is_leader,
            member_keys=member_keys,
            lifetime_s=config.token_key_lifetime_s,
        )
        self.mount_passwords = MountPasswordSealer(
            machine, core.proposer, leads=lambda: core.raft.is_leader, seal=member_keys.seal
        )

        self.conditions = NodeConditions()
        host_paths = HostPaths(machine, core.engine, local=core.engine_is_local)
        self.path_reporter = path_reporter(node_id, core.boot_id, machine, core.proposer, host_paths)
        self.condition_reporter = condition_reporter(node_id, core.boot_id, machine, core.proposer, self.conditions)
        self.fact_keeper = FactKeeper(
            node_id,
            core.boot_id,
            machine,
            core.proposer,
            core.engine,
            facts=core.facts,
            gather=core.gather_facts,
            conditions=self.conditions,
            data_dir=config.data_dir,
        )
        self.disk_watch = DiskWatch(config.data_dir, core.engine, self.conditions, local=core.engine_is_local)

        self.traffic = traffic = TrafficReplica(
            machine,
            node_id,
            unreported=lambda: self.agent.unreported,
            heard=lambda: {name for name, member in membership.members.items() if member.state is MemberState.ALIVE},
            caught_up=self.cluster_view.caught_up,
            alone_after_s=config.offline_start_after_s,
        )
        self.mesh = Mesh(
            node_id=node_id,
            machine=traffic,
            peers=channel,
            peer_failures=PEER_FAILURES,
            rng=core.rng,
            config=MeshConfig(bind_address=config.bind),
            local_overlay=local_overlay,
            closed=ClosedPorts(self.conditions, lambda port: machine.state.publisher_of(port)),
        )
        self.port_reporter = PortReporter(
            node_id, core.boot_id, machine, core.proposer, self.mesh, scan=partial(ports_in_use, config.bind)
        )
        packet_rules = PacketRules(
            node_id=node_id,
            machine=traffic,
            mesh=self.mesh,
            bridge=BRIDGE,
            conditions=self.conditions,
            caught_up=self.cluster_view.caught_up,
            unreported=lambda: self.agent.unreported,
            config=PacketRulesConfig(longest_adoption_s=config.offline_start_after_s),
        )
        dead = DeadNodes(membership)
        resolver = _resolver(traffic, dead, packet_rules)
        names = NameService(resolver, _standby_keeper(core, traffic, dead), self.cluster_view.caught_up)
        targets = ProbeTargets(machine, membership)
        prober = Prober(targets.must_answer, containers_of=targets.containers_of)
        overlay = _overlay(core, names, prober)
        self.network = (
            None
            if overlay is None
            else ContainerNetwork(
                overlay,
                names=names,
                dead=dead,
                prober=prober,
                reporter=overlay_reporter(node_id, core.boot_id, machine, core.proposer, overlay),
                packet_rules=packet_rules,
                data_dir=config.data_dir,
            )
        )

        data_keys = DataKeys(lambda: machine.state, member_keys, time.time)
        secret_values = SecretValues(data_keys)
        self.kept_logs = kept_logs = KeptLogs(
            config.data_dir / "kept-logs", namespace_of=partial(_namespace_of, machine)
        )
        logins = ClusterLogins(lambda: machine.state, secret_values.open, config.credential_helpers)
        agent_config = AgentConfig(
            offline_start_after_s=config.offline_start_after_s, parallel_starts=starts_for(core.facts.cpu_cores)
        )
        caught_up, secrets = self.cluster_view.caught_up, SecretReader(machine, secret_values)
        user_urls = UserUrls(config.allowed_targets, self._leads_to_apps)
        self.certificates = CertificateParts(core, data_keys, member_keys, secrets)
        self.images = ImageParts(core, logins, self.conditions, caught_up, parallel_pulls=agent_config.parallel_pulls)
        self.pipelines = PipelineParts(core, self.images, self.conditions, secrets, user_urls, caught_up)
        self.proxy = ProxyParts(core, traffic, self.certificates, secrets, self.conditions, caught_up)
        tracing = Tracing(core, secrets)
        self.data_delivery = DataDelivery(
            machine,
            core.engine,
            folder_of_node(core.identity.cluster_id, node_id),
            DataValues(machine, secret_values),
            remote=not core.engine_is_local,
        )

        def note_status(task_id: str, status: TaskStatus) -> None:
            packet_rules.note_report()
            tracing.containers.note(task_id, status)

        self.agent = Agent(
            node_id=node_id,
            cluster_id=core.identity.cluster_id,
            machine=machine,
            proposer=core.proposer,
            engine=core.engine,
            caught_up=self.cluster_view.caught_up,
            config=agent_config,
            attach=default_network if overlay is None else overlay.attach,
            admit=admit_all if overlay is None else packet_rules.admit,
            facts=core.facts,
            kept_logs=kept_logs,
            conditions=self.conditions,
            images=self.images.pulls,
            data=self.data_delivery,
            noted=note_status,
            unseal=member_keys.unseal,
            urls=user_urls,
        )
        self.former_nodes = FormerNodes(node_id, core.identity.cluster_id, machine, core.engine, caught_up)
        self.vitals = VitalsSampler(
            config.data_dir, containers=lambda: self.agent.container_count, publish=membership.set_vitals
        )
        self.usage = UsageSampler(
            node_id,
            machine,
            core.engine,
            lambda: self.agent.running,
            folder=config.data_dir,
            local=core.engine_is_local,
            requests=self.proxy.figures.read,
        )
        usage = UsageGateway(node_id=node_id, local=self.usage, peers=channel, peer_failures=PEER_FAILURES)
        local = NodeContainers(self.agent, core.engine, lambda: list(self.vitals.history), kept_logs)
        containers = ContainerGateway(node_id=node_id, local=local, peers=channel, peer_failures=PEER_FAILURES)

        volume_data = VolumeData(core.engine, self.agent.volumes, self.agent.volume_cleaner)
        backups = VolumeBackups(
            volume_data,
            state=lambda: machine.state,
            unseal=member_keys.unseal,
            urls=user_urls,
        )
        self.backup_runner = BackupRunner(node_id, machine, core.proposer, backups, self.cluster_view.caught_up)
        volumes = VolumeGateway(
            node_id=node_id, local=volume_data, backups=backups, peers=channel, peer_failures=PEER_FAILURES
        )

        ping = Ping(channel)
        self.orchestrator = _orchestrator(core, self.members, ping, containers)
        cluster_upkeep = Upkeep(core.raft, channel, folder=config.data_dir)
        figures = _metrics(core, membership)
        figures.add("health", collect_part_metrics(self.failures))
        figures.add("node", metrics.of_vitals(lambda: self.vitals.newest))
        figures.add("node", metrics.of_images(self.images.cleaner.counts))
        figures.add("container", of_usage(lambda: self.usage.newest))
        figures.add("container", of_requests(lambda: self.proxy.figures.totals.apps))
        figures.add("network", metrics.of_policies(lambda: packet_rules.counts))
        figures.add("network", of_names(resolver.counters))
        self.exports = ExportParts(core, tracing, figures.render, local, secrets, user_urls, caught_up)
        figures.add("health", of_exports(self.exports.on_nodes.here))
        agreed = self.cluster_view.agreed_cluster
        self.cloud = CloudParts(core, secrets, agreed, member_keys, user_urls, membership)
        self.api = ApiServer(
            config,
            _api_deps(
                core,
                membership,
                cluster=self.cluster_view,
                containers=containers,
                volumes=volumes,
                images=self.images,
                pipelines=self.pipelines.logs,
                exports=self.exports.on_nodes,
                cloud=self.cloud.providers,
                usage=usage,
                requests=self.proxy.requests,
                tracer=tracing.requests,
                cluster_upkeep=cluster_upkeep,
                figures=figures,
                logins=logins,
                charts=HelmCharts(logins, user_urls),
                secret_values=secret_values,
                certificates=self.certificates.uploads,
                member_keys=member_keys,
                rotate_member_key=self.member_key_rotation.rotate,
            ),
            ApiCertificates(config, core.identity, machine, member_keys) if config.speaks_tls else None,
            self.images.registry,
            self.proxy.api_connections,
        )

        serve_exchanges(channel, membership)
        channel.on_contact(membership.contact)
        channel.refuse_removed(self.cluster_view.why_removed)
        admissions = _admissions(core, self.cluster_view)
        channel.serve_join(admissions.admit)
        channel.serve_vouch(admissions.vouch)
        channel.serve(view.INDEX_SERVICE, self.cluster_view.serve_index)
        channel.serve(view.BARRIER_SERVICE, self.cluster_view.serve_barrier)
        channel.serve(orchestrator_deps.PING_SERVICE, ping.serve)
        channel.serve(leaving.SERVICE, self.leaving.serve)
        reset = password_reset.PasswordReset(
            machine, core.proposer, hash_password=core.passwords.hash, catch_up=self.cluster_view.catch_up
        )
        channel.serve(password_reset.SERVICE, reset.serve)
        channel.serve(upkeep.TRANSFER_SERVICE, cluster_upkeep.serve_transfer)
        channel.serve(state_check.CHECKPOINT_SERVICE, self.state_check.serve_checkpoint)
        channel.serve(state_check.WRONG_STATE_SERVICE, self.state_check.serve_wrong_state)
        channel.serve_stream(state_check.STATE_SERVICE, self.state_check.serve_state)
        self.mesh.serve(channel)
        GatewayServer(local, peer_failures=PEER_FAILURES).serve(channel)
        self.images.serve(channel)
        self.pipelines.logs.serve(channel)
        self.exports.on_nodes.serve(channel)
        self.cloud.providers.serve(channel)
        usage.serve(channel)
        self.proxy.requests.serve(channel)
        VolumeServer(volume_data, backups, volumes, peer_failures=PEER_FAILURES).serve(channel)

    def list_parts(self) -> list[Part]:
        """Return the parts that start before the API, in order."""
        return [
            Part("failure-reports", self.failure_reporter.run, optional=False),
            Part("state-check", self.state_check.run, optional=False),
            Part("members", self.members.run, optional=False),
            Part("traffic-replica", self.traffic.run),
            # Before the agent, which attaches containers to the network.
            *(() if self.network is None else self.network.list_parts()),
            Part("agent", self.agent.run),
            # Before the reports: conditions from before a restart stay until they were checked again.
            Part("disk-watch", self.disk_watch.run),
            Part("condition-reports", self.condition_reporter.run),
            Part("path-reports", self.path_reporter.run),
            Part("fact-reports", self.fact_keeper.run),
            Part("published-ports", self.mesh.run),
            Part("port-reports", self.port_reporter.run),
            Part("orchestrator", self.orchestrator.run),
            Part("former-nodes", self.former_nodes.run),
            Part("vitals", self.vitals.run),
            Part("backups", self.backup_runner.run),
            Part("usage-history", self.usage.run),
            Part("kept-logs", self.kept_logs.run),
            *self.certificates.list_parts(),
            *self.images.list_parts(),
            *self.pipelines.list_parts(),
            *self.proxy.list_parts(),
            *self.exports.list_parts(),
            *self.cloud.list_parts(),
            Part("node-certificate", self.renewal.run, optional=False),
            Part("token-key", self.token_key_rotation.run),
            Part("mount-passwords", self.mount_passwords.run),
            Part("member-key", self.member_key_rotation.run, optional=False),
        ]

    def _leads_to_apps(self, port: int) -> bool:
        """Whether this node has opened a TCP port for apps."""
        return self.mesh.has_opened(port) or self.proxy.has_opened(port)


def _state_check(core: NodeCore, membership: Membership) -> StateCheck:
    return StateCheck(
        core.machine,
        core.raft,
        core.channel,
        members=lambda: [name for name, member in membership.members.items() if member.state is MemberState.ALIVE],
        folder=core.config.data_dir,
        period_s=state_check.LOCAL_PERIOD_S if core.config.preset == "local" else state_check.PERIOD_S,
    )


def _admissions(core: NodeCore, cluster_view: ClusterView) -> Admissions:
    return Admissions(
        core.machine,
        core.proposer,
        identity=lambda: core.identity_keeper.identity,
        voters=lambda: core.raft.voters,
        voteless=cluster_view.voteless,
    )


def _namespace_of(machine: Machine, task: Task) -> str | None:
    """The namespace of a task that the cluster has forgotten; None if its app or job is gone, too.

    Another app, perhaps of another namespace, may have the name since.
    """
    state = machine.state
    owner = state.apps.get(task.app) or state.jobs.get(task.app)
    return owner.spec.namespace if owner is not None and owner.created_at_s <= task.created_at_s else None


def _resolver(machine: Machine, dead: DeadNodes, packet_rules: PacketRules) -> Resolver:
    upstream = Upstream(lambda: resolv_conf.read(partial(is_resolver, machine.state)))
    return Resolver(machine, dead=lambda: dead.ids, upstream=upstream, filter_=packet_rules)


def _standby_keeper(core: NodeCore, machine: Machine, dead: DeadNodes) -> StandbyKeeper:
    return StandbyKeeper(
        machine,
        cluster_id=core.identity.cluster_id,
        node_id=core.node_id,
        dead=lambda: dead.ids,
        identity=core.config.data_dir / IDENTITY_FOLDER,
        path=socket_path(),
    )


def _overlay(core: NodeCore, names: NameService, prober: Prober) -> Overlay | None:
    """None where this node takes no part in the overlay."""
    if core.facts.overlay is OverlayMode.OFF or not isinstance(core.engine, DockerEngine):
        return None
    return Overlay(
        node_id=core.node_id,
        machine=core.machine,
        networks=core.engine.networks,
        kernel=HostKernel(keys.load_or_create(core.config.data_dir)),
        labels=labels.own_labels(core.identity.cluster_id, core.node_id),
        names=names,
        probes=prober,
        rule_store=rule_store.FileRuleStore(core.config.data_dir),
    )


def _orchestrator(core: NodeCore, members: GossipMembers, ping: Ping, containers: ContainerGateway) -> Orchestrator:
    config = core.config
    return Orchestrator(
        OrchestratorDeps(
            self_id=core.node_id,
            machine=core.machine,
            proposer=core.leader_proposer,
            raft=LeaderRaft(core.raft),
            members=members,
            ping=ping,
            cpu_times=CpuCounters(containers),
            last_lines=LastLines(containers),
        ),
        OrchestratorConfig(
            lost_after_s=config.lost_after_s,
            restart_grace_s=config.restart_grace_s,
            voter_grace_s=config.voter_grace_s,
        ),
    )


def _metrics(core: NodeCore, membership: Membership) -> metrics.Metrics:
    figures = metrics.Metrics()
    figures.add("node", metrics.of_nodes(core.machine))
    figures.add("node", metrics.of_raft(core.raft))
    figures.add("node", metrics.of_loop(core.loop_lag))
    figures.add("container", metrics.of_containers(core.machine))
    figures.add("health", metrics.of_health(core.machine))
    figures.add("scheduler", metrics.of_scheduler(core.machine))
    figures.add("network", gossip_metrics.of_gossip(membership.health))
    figures.add("network", metrics.of_struct("peer", "Peer channel", core.channel.metrics))
    return figures


def _api_deps(
    core: NodeCore,
    membership: Membership,
    *,
    cluster: ClusterView,
    containers: ContainerGateway,
    volumes: VolumeGateway,
    images: ImageParts,
    pipelines: PipelineGateway,
    exports: Exports,
    cloud: CloudProviders,
    usage: UsageGateway,
    requests: RequestGateway,
    tracer: RequestTracer,
    cluster_upkeep: Upkeep,
    figures: metrics.Metrics,
    logins: RegistryLogins,
    charts: HelmCharts,
    secret_values: SecretValues,
    certificates: Uploads,
    member_keys: MemberKeys,
    rotate_member_key: Callable[[], Awaitable[str]],
) -> api_deps.Deps:
    config, limits = core.config, core.config.rate_limit
    token_keys = TokenKeys(cluster.agreed_cluster, member_keys)

    async def join_token() -> str:
        return str(await trio.to_thread.run_sync(founding.join_token, cluster.agreed_cluster(), member_keys.all))

    return api_deps.Deps(
        replica=core.machine,
        proposer=core.proposer,
        cluster=cluster,
        containers=containers,
        nodes=ApiNodes(containers, core.channel),
        volumes=volumes,
        images=images.on_nodes,
        scans=images.scans,
        pipelines=pipelines,
        exports=exports,
        cloud=cloud,
        usage=usage,
        requests=requests,
        tracer=tracer,
        upkeep=cluster_upkeep,
        gossip_keys=GossipKeys(membership, lambda: {*core.machine.state.removed_nodes} - {*core.machine.state.nodes}),
        passwords=core.passwords,
        secret_values=secret_values,
        certificates=certificates,
        rotate_member_key=rotate_member_key,
        token_key=token_keys.current,
        previous_token_key=token_keys.previous,
        fingerprint_key=token_keys.of_fingerprints,
        seal=member_keys.seal,
        join_token=join_token,
        render_metrics=figures.render,
        plan_deploy=Planner(core.machine, membership),
        resolve_image=ImageResolver(core.engine, logins, lambda: core.machine.state, now_s=trio.current_time),
        image_volumes=partial(image_volumes, core.engine, images.pulls),
        read_compose_file=read_compose_file,
        charts=charts,
        registry=images.distribution.answer,
        builder=images.builds,
        static=static_files(),
        manual=site,
        installer=Installer(config.data_dir, config.peer_port, core.machine, core.facts, speaks_tls=config.speaks_tls),
        settings=api_deps.Settings(
            version=core.facts.version,
            leader_wait_s=config.leader_wait_s,
            requests_per_ip_per_minute=None if limits is None else limits.per_address_per_minute,
            requests_per_user_per_hour=None if limits is None else limits.per_user_per_hour,
            trusted_proxies=config.trusted_proxies,
            scheme=config.public_scheme,
            requires_tls=config.tls == "required",
            cors_origins=config.cors_origins,
        ),
    )
