"""The composition root: builds all of a node's component groups and connects them.

    peer channel ─┬─ raft ── machine ── proposer ─┬─ api
    gossip ───────┘                               ├─ agent ── engine
                                                  ├─ mesh
                                                  └─ orchestrator (acts where this node leads)

Nothing runs yet: `Daemon` (daemon.py) starts and stops the components.
"""

from functools import partial

from consensus.model.setting import read_settings_section
from consensus.model.trusted_ca_settings import TlsSettings
from hivemind.api_server.server import ApiServer
from hivemind.api_server.tls import ApiCertificates
from hivemind.credentials.token_keys import TokenSigningKeys
from hivemind.node.components.addresses import FloatingAddressComponents
from hivemind.node.components.api_deps import make_api_deps
from hivemind.node.components.certificates import CertificateComponents
from hivemind.node.components.cloud import CloudComponents
from hivemind.node.components.cluster import ClusterComponents
from hivemind.node.components.containers import ContainerComponents
from hivemind.node.components.controllers import make_controllers
from hivemind.node.components.exports import ExportComponents, TracingComponents
from hivemind.node.components.host import HostComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.installation import InstallationComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.components.metrics import register_component_metrics
from hivemind.node.components.network import NetworkComponents
from hivemind.node.components.pipelines import PipelineComponents
from hivemind.node.components.proxy import ProxyComponents
from hivemind.node.components.recovery import RecoveryComponents
from hivemind.node.components.storage import StorageComponents
from hivemind.node.core import NodeCore
from hivemind.observability.export_metrics import make_export_metrics_source
from hivemind.observability.floating_ip_metrics import make_floating_ip_metrics_source
from hivemind.observability.metrics import MetricsRegistry
from hivemind.upgrade.upgrader import Upgrader
from membership import Membership
from runtime.agent_config import AgentConfig, choose_container_start_concurrency
from runtime.network.floating_listeners import FloatingAddressWatcher
from runtime.outgoing_tls import PRIVATE_CAS, PrivateCas
from runtime.preloading import load
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component
lazy from hivemind.node.components.stack_drivers import make_stack_drivers


class NodeComponents:
    """All components of a node, connected to each other. The daemon supervises those that `list_components` returns."""

    def __init__(self, core: NodeCore, membership: Membership) -> None:
        config = core.config
        PRIVATE_CAS.set(
            PrivateCas(
                lambda: read_settings_section(core.fsm.state.settings, TlsSettings).trusted_ca,
                config.data_dir / "trusted",
            )
        )
        self._core = core
        self.membership = membership
        self.cluster = cluster = ClusterComponents(
            core,
            membership,
            hand_over=lambda: self.images.upkeep.hand_over_images(),
            unreported=lambda: self.containers.agent.unreported_task_statuses,
        )
        self.keys = keys = KeyComponents(core)
        self.host = HostComponents(core)
        self.installation = InstallationComponents(core, refresh_facts=self.host.fact_keeper.refresh_soon)
        caught_up, conditions, secrets = cluster.view.caught_up, self.host.conditions, keys.secrets
        urls = UserUrlGuard(config.allowed_targets, self._is_port_open_for_apps)
        agent_config = AgentConfig(
            offline_start_after_s=config.offline_start_after_s,
            parallel_starts=choose_container_start_concurrency(core.facts.cpu_cores),
        )
        tracing = TracingComponents(core, secrets)

        self.network: NetworkComponents = NetworkComponents(
            core,
            membership,
            conditions,
            caught_up,
            unreported=lambda: self.containers.agent.unreported_task_statuses,
            members_changed=cluster.members.changed,
            ping_daemon=cluster.ping,
            drained=lambda task_id: self.proxy.drain.wait(task_id),
        )
        self.certificates = CertificateComponents(core, keys.data_keys, keys.member_keys, secrets)
        self.images: ImageComponents = ImageComponents(
            core, keys.logins, conditions, caught_up, parallel_pulls=agent_config.parallel_pulls
        )
        self.pipelines = PipelineComponents(core, self.images, conditions, secrets, urls, caught_up)
        token_key = TokenSigningKeys(cluster.view.get_cluster_record, keys.member_keys).current
        self.proxy = ProxyComponents(
            core, self.network.traffic, self.certificates, secrets, conditions, caught_up, token_key
        )
        self.addresses = FloatingAddressComponents(core, self.proxy.driver, caught_up)
        self.containers: ContainerComponents = ContainerComponents(
            core,
            membership,
            caught_up,
            keys=keys,
            network=self.network,
            images=self.images,
            proxy=self.proxy,
            tracing=tracing,
            conditions=conditions,
            urls=urls,
            agent_config=agent_config,
            get_mirrors=lambda: self.storage.mirrors,
        )
        self.storage: StorageComponents = StorageComponents(
            core, self.containers, keys, self.network, self.images, urls, caught_up
        )
        self.images.enable_image_backups(core, keys.logins, self.storage.backups.repositories)
        self.cloud = CloudComponents(
            core, secrets, cluster.view.get_cluster_record, keys.member_keys, urls, membership, caught_up
        )

        figures = register_component_metrics(
            core, membership, cluster, self.network, self.containers, self.storage, self.images, self.proxy
        )
        self.exports = ExportComponents(
            core, tracing, figures.render, self.containers.local, secrets, urls, caught_up, cluster.quorum
        )
        figures.add("network", make_floating_ip_metrics_source(self.addresses.holder.list_address_hold_states))
        figures.add("health", make_export_metrics_source(self.exports.on_nodes.list_local_statuses))
        self._recovery = RecoveryComponents(
            core, self.storage.backups.repositories.open, self.images.content, keys.member_keys
        )
        tls = ApiCertificates(config, core.identity, core.fsm, keys.member_keys) if config.speaks_tls else None
        if tls is not None:
            keys.ca_rotator.renew_api = tls.renew_if_needed
        self.api = self._make_api_server(core, tls, tracing, figures, urls)
        self._controllers = make_controllers(
            core,
            cluster,
            self.containers.gateway,
            self.images,
            self.api.deps,
            keys.secret_values.open,
        )
        self.upgrader = Upgrader(
            core.fsm,
            core.raft,
            core.nodes,
            config.data_dir,
            proposer=core.proposer,
            read_barrier=cluster.view.read_barrier,
            get_public_key_pin=lambda: None if tls is None else tls.public_key_pin(),
        )

    def _make_api_server(
        self,
        core: NodeCore,
        tls: ApiCertificates | None,
        tracing: TracingComponents,
        figures: MetricsRegistry,
        urls: UserUrlGuard,
    ) -> ApiServer:
        deps = make_api_deps(
            core,
            self.membership,
            cluster=self.cluster,
            keys=self.keys,
            containers=self.containers,
            storage=self.storage,
            images=self.images,
            certificates=self.certificates.uploads,
            exports=self.exports.on_nodes,
            cloud=self.cloud.providers,
            tracer=tracing.requests,
            figures=figures,
            installer=self.installation.installer,
            urls=urls,
            run_key=self.pipelines.stacks.key,
        )
        return ApiServer(
            core.config,
            deps,
            tls,
            self.images.registry,
            self.proxy.api_connections,
            self.pipelines.stacks.api_connections,
            FloatingAddressWatcher(core.fsm),
        )

    def list_first_components(self) -> list[Component]:
        """Return the components that start before the first lease renewal, in start order."""
        return [
            # Start first: if the previous daemon was killed, its volume leases are about to expire.
            Component("fences", partial(self.containers.fences.run, self.containers.agent), optional=False),
            *self.cluster.list_components(),
        ]

    def list_components(self) -> list[Component]:
        """Return the other components that start before the API, in start order."""
        return [
            *self.network.list_pre_agent_components(),
            # Before the agent, whose tasks would otherwise fail to get the cluster's own images.
            Component("registry", self.images.registry.run),
            Component("agent", self.containers.agent.run),
            *self.host.list_components(),
            *self.installation.list_components(),
            *self.network.list_components(),
            *self._controllers,
            *self.storage.list_pool_components(),
            Component("former-nodes", self.containers.former_nodes.run),
            Component("vitals", self.containers.vitals.run),
            *self.storage.list_components(),
            Component("usage-history", self.containers.usage.run),
            Component("kept-logs", self.containers.kept_logs.run),
            *([] if self.storage.volume_watch is None else [Component("volume-watch", self.storage.volume_watch.run)]),
            *self.certificates.list_components(),
            *self.images.list_components(),
            *self._recovery.list_components(),
            *self.pipelines.list_components(),
            *self.proxy.list_components(),
            *self.addresses.list_components(),
            *self.exports.list_components(),
            *self.cloud.list_components(),
            *self.keys.list_components(),
            Component("upgrade", self.upgrader.run, optional=False),
        ]

    async def load_api_components(self) -> list[Component]:
        """Load the API, and return the components that need its services, in start order."""
        services = await self.api.load_app()
        await load(lambda: make_stack_drivers)
        repositories, open_secret = self.storage.backups.repositories, self.keys.secret_values.open
        return make_stack_drivers(self._core, self.containers.gateway, repositories, self.images, services, open_secret)

    def _is_port_open_for_apps(self, port: int, ipv6: bool) -> bool:
        """Return whether this node has opened the TCP port for apps, on IPv6 if `ipv6` is set and otherwise on IPv4."""
        return self.network.mesh.has_opened(port, ipv6) or self.proxy.has_opened(port)
