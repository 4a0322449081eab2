"""Set up this node's part of the overlay network from the cluster state, and keep repairing it.

The order is: iptables rules, the engine's network (which creates the bridge), and then links, neighbour and forwarding
entries, and routes. Other programs may delete any of these; the kernel notifies the driver, which restores them. Failed
steps are retried, and reported to the cluster as the reason for the status "degraded". When the daemon exits,
everything stays in place, so that containers stay connected.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.overlay_network import IPV6, Capability, OverlayMode, OverlayReport, OverlayStatus
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.engine.docker.networks import DockerEngineNetworks, NetworkSpec, NetworkState
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.network.overlay import reconciler
from runtime.network.overlay.attachment import NetworkAttachment, NetworkNotReady
from runtime.network.overlay.engine_network import EngineNetwork
from runtime.network.overlay.engine_rule_store import RuleStore
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.iptables import IptablesMaintainer
from runtime.network.overlay.kernel import Kernel
from runtime.network.overlay.kernel_state import KernelState
from runtime.network.overlay.plan import (
    BRIDGE,
    IPV6_MTU,
    NETWORK,
    VXLAN,
    OverlayPlan,
    Peer,
    adjust_plan_for_nat,
    exclude_own_networks,
    is_engine_bridge,
    plan,
    without_ipv6,
)
lazy from runtime.network.overlay.open_routing import OpenRouting
lazy from runtime.network.port_restrictions import PortRestrictions

log = structlog.get_logger()

_NO_IPV6_YET = "its network was created without IPv6 and still has containers: drain this node to recreate it"
_MAX_PASSES = 6
"""The maximum number of reconciliation passes. A new VXLAN interface takes three: add it, configure it, add its
entries.
"""


class OverlayConfig(Struct, frozen=True, kw_only=True):
    """The intervals and timeouts of the overlay driver.

    Attributes:
        check_s: the interval between periodic checks, which find changes that caused no kernel notification.
        settle_s: the pause after a notification, because several usually arrive in a row.
        first_wait_s: how long a new container waits for the overlay's initial setup.
    """

    check_s: float = 10.0
    settle_s: float = 0.2
    first_wait_s: float = 10.0
    retry_first_s: float = 0.5
    retry_last_s: float = 5.0


class ResolverSource(Protocol):
    """Provides the DNS resolvers for containers, and the problems of this node's own resolver.

    Implemented by `runtime.network.dns.service.DnsService`.
    """

    def list_resolver_addresses(self, plan: OverlayPlan) -> tuple[str, ...]: ...
    def problems(self) -> Sequence[str]: ...


class ProbeResultSource(Protocol):
    """Provides the problems found by probes, and the nodes that can be reached without the tunnel.

    Implemented by `runtime.network.overlay.prober.Prober`.
    """

    def problems(self) -> Sequence[str]: ...
    def directly_reachable(self) -> frozenset[str]: ...
    def assume_reachable(self, node_ids: Iterable[str]) -> None: ...


class OverlayController:
    """Keeps this node's part of the overlay network in line with the replicated state.

    Args:
        labels: the labels of the engine's network. A network of the same name with other labels belongs to someone
            else.

    Attributes:
        report: this node's current status; None until the overlay was set up for the first time.
        plan: the plan of the last reconciliation; None while the node has no subnet.
        mtu: the largest packet that the tunnel sends without fragmenting; None until the first set-up.
        adjacent: the nodes that can be probed on the direct path.
        containers: the engine's ids of the containers on the overlay's network.
    """

    def __init__(
        self,
        *,
        node_id: str,
        fsm: StateMachine,
        networks: DockerEngineNetworks,
        kernel: Kernel,
        labels: Mapping[str, str],
        names: ResolverSource,
        probes: ProbeResultSource,
        rule_store: RuleStore,
        open_routing: OpenRouting,
        restrictions: PortRestrictions,
        config: OverlayConfig | None = None,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._network = EngineNetwork(networks, labels)
        self._kernel = kernel
        self._iptables = IptablesMaintainer(kernel, rule_store, restrictions)
        self._open_routing = open_routing
        self._names = names
        self._probes = probes
        self._config = config or OverlayConfig()
        self._has_reported = trio.Event()
        self._reconcile_due = trio.Event()
        self._next_report = trio.Event()
        self._scope = trio.CancelScope()
        self._ended: trio.Event | None = None
        self._is_removed = False
        # Whether the last reconciliation failed for another reason than an engine that did not respond.
        self._is_set_up_refused = False
        self._capabilities: tuple[Capability, ...] = ()
        self.plan: OverlayPlan | None = None
        self.mtu: int | None = None
        self.adjacent: tuple[Peer, ...] = ()
        self.containers: tuple[str, ...] = ()
        self._knows_direct_routes = False
        self._own_address = ""
        self.report: OverlayReport | None = None

    # -- for other components

    async def get_container_network(self) -> NetworkAttachment | None:
        """Return a new container's network configuration, or None if it must use the engine's default network.

        Raises:
            NetworkNotReady: the engine's network is yet to be created, as at the first set-up or after a prune.
            EngineError: the engine does not respond.
        """
        await self.wait_for_initial_setup()
        if (wanted := self.plan) is None or (self._is_set_up_refused and not self._network.is_usable):
            return None
        if not self._network.is_usable or await self._network.find() is None:
            self.reconcile_soon()
            # A container keeps its network for life, and other nodes would never reach it in the default one.
            raise NetworkNotReady("the node's overlay network is not set up yet")
        return NetworkAttachment(NETWORK, self._names.list_resolver_addresses(wanted))

    async def wait_for_initial_setup(self) -> None:
        """Wait until the initial setup has finished, for at most `first_wait_s`."""
        with trio.move_on_after(self._config.first_wait_s):
            await self._has_reported.wait()

    async def fetch_container_pid(self, engine_id: str) -> int | None:
        """Return the pid of a container's main process, or None if it is not running. Raises EngineError."""
        return await self._network.pid(engine_id)

    async def wait_for_next_report(self) -> None:
        """Wait until the next reconciliation has finished and updated the attributes."""
        await self._next_report.wait()

    def reconcile_soon(self) -> None:
        self._reconcile_due.set()

    # -- running

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reconcile the overlay until cancelled. Everything is left in place afterwards."""
        if self._is_removed:
            return
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        try:
            with self._scope:
                await self._iptables.load()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._kernel.watch, self.reconcile_soon)
                    nursery.start_soon(self._reconcile_on_plan_change)
                    task_status.started()
                    await self._reconcile_repeatedly()
        finally:
            self._ended.set()

    async def _reconcile_repeatedly(self) -> None:
        backoff = Backoff(first_s=self._config.retry_first_s, last_s=self._config.retry_last_s)
        while True:
            self._reconcile_due = trio.Event()
            report = await self._reconcile()
            if report is not None:
                self._publish_report(report)
            if report is not None and report.status is OverlayStatus.DEGRADED:
                # Failed changes cause notifications, too, which must not shorten the pause.
                await trio.sleep(backoff.next_delay_s())
                continue
            backoff.reset()
            with trio.move_on_after(self._config.check_s):
                await self._reconcile_due.wait()
            await trio.sleep(self._config.settle_s)

    async def _reconcile_on_plan_change(self) -> None:
        while True:
            if plan(self._fsm.state, self._node_id) != self.plan:
                self.reconcile_soon()
            await self._fsm.wait_for_change(**self._fsm.state.select_fields("nodes", "cluster", "settings"))

    def _publish_report(self, report: OverlayReport) -> None:
        if report != self.report:
            write = log.info if report.status is OverlayStatus.CONNECTED else log.warning
            write("overlay", status=report.status.value, reason=report.reason or None)
        self.report = report
        self._has_reported.set()
        self._next_report.set()
        self._next_report = trio.Event()

    async def _reconcile(self) -> OverlayReport | None:
        """Apply all due changes, and return the overlay's status.

        Returns None until the cluster state shows that this node takes part in the overlay.
        """
        wanted = self.plan = plan(self._fsm.state, self._node_id)
        if wanted is None:
            node = self._fsm.state.nodes.get(self._node_id)
            if node is None or node.facts.overlay is OverlayMode.OFF:
                return None
            lost = await self._iptables.ensure_rules(None)
            return self._make_report("this node has no subnet: the overlay's ranges are exhausted", *lost)
        problems: list[str] = []
        try:
            await self._update_capabilities(wanted)
            network, outage = await self._find_network(wanted)
            actual = await self._kernel.read_state()
            wanted = self._adjust_for_nat(exclude_own_networks(wanted, actual.own_networks), actual)
            if wanted.ranges6 and (reason := self._explain_missing_ipv6(wanted, actual)) is not None:
                problems.append(reason)
                wanted = without_ipv6(wanted)
            adjacent = await self._list_direct_probe_peers(wanted, actual)
            wanted = replace(wanted, direct_nodes=self._probes.directly_reachable() if adjacent else None)
            wanted = replace(wanted, engine_bridges=tuple(sorted(filter(is_engine_bridge, actual.links))))
            try:
                await self._open_routing.update(wanted, self._network.get_own_spec(network), self._kernel)
            except OverlayError as error:
                problems.append(str(error))
            # The engine cannot create a network without its own rules, so they are restored first.
            underlay = reconciler.get_underlay_link(actual.links, wanted.local_address)
            problems += await self._iptables.ensure_rules(wanted, underlay.name, self._open_routing.open_versions)
            if outage is not None:
                raise outage
            spec = self._network.spec(wanted, reconciler.planned_mtu(wanted, actual.links))
            if await self._ensure_network(network, spec):
                network, actual = None, await self._kernel.read_state()
            if network is not None and spec.subnet6 and network.spec.subnet6 != spec.subnet6:
                problems.append(_NO_IPV6_YET)
            await self._kernel.enable_ip_forwarding(ipv6=bool(wanted.subnet6))
            actual = await self._apply_changes(wanted, actual)
            self.adjacent = adjacent
        except (OverlayError, EngineError) as error:
            self._is_set_up_refused = not isinstance(error, EngineUnavailable)
            return self._make_report(str(error))
        self._is_set_up_refused = False
        unroutable = [
            f"{peer.node_id} is not on this node's network, use --overlay vxlan"
            for peer in reconciler.list_unroutable_peers(wanted, actual)
        ]
        return self._make_report(
            *wanted.problems, *problems, *unroutable, *self._names.problems(), *self._probes.problems()
        )

    async def _find_network(self, wanted: OverlayPlan) -> tuple[NetworkState | None, EngineUnavailable | None]:
        """Return the engine's network, or else the error of an engine that is down.

        The firewall's rules are needed meanwhile too, because the node still forwards to other nodes' containers.
        """
        try:
            network = await self._network.find()
        except EngineUnavailable as error:
            if await self._open_routing.needs_network(wanted):
                raise
            return None, error
        self.containers = () if network is None else network.containers
        return network, None

    async def _ensure_network(self, existing: NetworkState | None, spec: NetworkSpec) -> bool:
        """Create the engine's network unless `existing` can be used, and return whether it was created.

        Docker's nftables back end refuses a network while IP forwarding is off. Forwarding is not enabled beforehand,
        because the iptables back end sets the FORWARD policy to DROP only if it enables forwarding itself.
        """
        try:
            return await self._network.ensure_network(existing, spec)
        except EngineUnavailable:
            raise
        except EngineError as error:
            log.info("overlay_network_refused", reason=str(error))
        await self._kernel.enable_ip_forwarding(ipv6=bool(spec.subnet6))
        return await self._network.ensure_network(await self._network.find(), spec)

    def _make_report(self, *reasons: str) -> OverlayReport:
        status = OverlayStatus.DEGRADED if reasons else OverlayStatus.CONNECTED
        reason = "; ".join(dict.fromkeys(reasons))
        return OverlayReport(status, reason, self._capabilities, bool(self._open_routing.open_versions))

    def _adjust_for_nat(self, wanted: OverlayPlan, actual: KernelState) -> OverlayPlan:
        """Adjust the plan if this node is behind NAT, meaning that no interface has its advertised address.

        If an interface had that address earlier, the node is not behind NAT: the link is merely down.
        """
        if reconciler.find_link_by_address(actual.links, wanted.address) is not None:
            self._own_address = wanted.address
        return wanted if wanted.address == self._own_address else adjust_plan_for_nat(wanted, actual.default_sources)

    def _explain_missing_ipv6(self, wanted: OverlayPlan, actual: KernelState) -> str | None:
        """Return why this node's containers cannot have IPv6, or None if they can."""
        capability = next((each for each in self._capabilities if each.name == IPV6), None)
        if capability is not None and not capability.available:
            return f"its containers have no IPv6: {capability.detail}"
        if not wanted.subnet6:
            return "its containers have no IPv6: the overlay's IPv6 ranges are exhausted"
        if wanted.tunnel_interface is None:
            return "its containers have no IPv6: host-gw does not support it, use --overlay vxlan or encryption"
        missing = IPV6_MTU - reconciler.unfragmented_mtu(wanted, actual.links)
        if missing > 0 and wanted.tunnel_interface == VXLAN and ":" in wanted.address:
            # Linux does not fragment the packets of VXLAN over IPv6.
            link = reconciler.get_underlay_link(actual.links, wanted.local_address)
            return (
                f"its containers have no IPv6: raise the MTU of {link.name} to {link.mtu + missing}, advertise an IPv4"
                " address, or use encryption"
            )
        return None

    async def _list_direct_probe_peers(self, wanted: OverlayPlan, actual: KernelState) -> tuple[Peer, ...]:
        """Return the nodes that can be probed on the direct path.

        The result is empty with a strict rp_filter: while only one of two nodes uses the direct path, requests and
        replies take different paths, and the filter drops them.
        """
        if wanted.direct_nodes is None:
            return ()
        underlay = reconciler.get_underlay_link(actual.links, wanted.local_address)
        if await self._kernel.has_strict_rp_filter(underlay.name):
            return ()
        if not self._knows_direct_routes:
            self._knows_direct_routes = True
            self._probes.assume_reachable(reconciler.list_directly_routed_nodes(wanted, actual))
        return reconciler.list_adjacent_peers(wanted, actual)

    async def _update_capabilities(self, wanted: OverlayPlan) -> None:
        """Detect the machine's capabilities once, and again as long as a capability that the plan needs is missing."""
        needed = {wanted.encryption.value} | ({IPV6} if wanted.ranges6 else set())
        if not self._capabilities or any(
            not capability.available and capability.name in needed for capability in self._capabilities
        ):
            capabilities = await self._kernel.capabilities()
            if capabilities != self._capabilities:
                log.info("overlay_capabilities", **{capability.name: capability.detail for capability in capabilities})
            self._capabilities = capabilities

    async def _apply_changes(self, wanted: OverlayPlan, actual: KernelState) -> KernelState:
        """Apply changes until the kernel's state matches the plan, and return that state."""
        bridge_was_missing = False
        for _ in range(_MAX_PASSES):
            changes = reconciler.compute_changes(wanted, actual)
            if not changes:
                if bridge_was_missing:
                    await self._reattach_containers()
                self.mtu = reconciler.unfragmented_mtu(wanted, actual.links)
                return actual
            bridge_was_missing = bridge_was_missing or BRIDGE not in actual.links
            log.info("overlay_changes", changes=[type(change).__name__ for change in changes])
            await self._kernel.apply(changes)
            actual = await self._kernel.read_state()
        raise OverlayError(f"the kernel accepted these changes, but they have no effect: {changes}")

    async def _reattach_containers(self) -> None:
        """Reconnect running containers to the bridge after it was deleted and restored."""
        reattached = await self._kernel.reattach_containers(await self._network.list_container_pids())
        log.warning("overlay_bridge_put_back", bridge=BRIDGE, containers=reattached)

    async def remove(self) -> None:
        """Stop `run` and remove this node's part of the overlay, which must have no containers.

        Raises:
            OverlayError, EngineError: a part could not be removed.
        """
        self._is_removed = True
        self._scope.cancel()
        if self._ended is not None:
            await self._ended.wait()
        ipv6 = any(capability.name == IPV6 and capability.available for capability in self._capabilities)
        await self._iptables.remove(ipv6=ipv6)
        await self._network.remove()
        await self._kernel.apply(reconciler.compute_teardown_changes(await self._kernel.read_state()))
        await self._open_routing.forget()
        log.info("overlay_removed")
