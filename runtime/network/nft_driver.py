"""Keep the kernel's nftables tables in sync with this node's copy of the cluster state.

Each change is one transaction that contains only the differences. Because other programs may flush the tables, the
driver checks them regularly, and replaces them entirely if chains, rules or elements are missing. Containers that
depend on the rules start only while the rules are loaded and a probe has shown that they take effect.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Set
from itertools import islice

import structlog
import trio
from msgspec import Struct

from consensus.commands import TaskReport
from consensus.model.node import ConditionKind
from consensus.model.task import Task
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.network.cooperative_steps import run_steps_cooperatively
from runtime.network.mesh import Mesh
from runtime.network.nft import conntrack, traffic_log
from runtime.network.nft.abandoned_replicas import AbandonedReplicas
from runtime.network.nft.bridge_filter import BridgeConfigurator, BridgeVerifier
from runtime.network.nft.compiler import RulesetCompiler, find_local_ipv6_subnet
from runtime.network.nft.errors import NftError
from runtime.network.nft.nft import Nft
from runtime.network.nft.policy_rules import LOG_GROUP, VERDICTS, PolicyObjectNames
from runtime.network.nft.ruleset import (
    IPV6,
    Command,
    Ruleset,
    diff_rulesets,
    make_remove_table_commands,
    make_replace_table_commands,
)
from runtime.network.overlay import netlink_reader
from runtime.network.overlay.address_ranges import HostNetwork
from runtime.network.overlay.attachment import NetworkNotReady
from runtime.network.overlay.errors import OverlayError
from runtime.network.port_restrictions import PortRestrictions
from runtime.network.route_table import select_route_input_tables
from runtime.node.conditions import NodeConditions

log = structlog.get_logger()

_MAX_INLINE_CHAINS = 500
"""Rulesets with more chains are compared in a thread, because a change to all chains would block the event loop."""
_MAX_LOGGED_FRONTENDS = 20


class NftablesControllerConfig(Struct, frozen=True, kw_only=True):
    """The intervals and timeouts of the nftables driver.

    Attributes:
        table_check_s: the interval between checks that the tables are complete.
        host_check_s: the interval between checks of the bridge's settings and of the machine's own networks.
        longest_adoption_s: how long the rules that an earlier daemon left are kept while there is no leader. After this
            time, the node's containers may be restarted.
        longest_admission_s: how long a container start waits for the rules before it is postponed.
        longest_drain_s: how long a replica that the cluster has deleted keeps its rules while the reverse proxy still
            sends it requests.
    """

    table_check_s: float = 2.0
    host_check_s: float = 10.0
    longest_adoption_s: float = 60.0
    longest_admission_s: float = 15.0
    longest_drain_s: float = 5.0
    retry_first_s: float = 0.2
    retry_last_s: float = 5.0


class NftablesController:
    """The controller that keeps the kernel's nftables rules in line with the replicated state.

    Args:
        bridge: the name of the containers' bridge.
        caught_up: returns when this node's replica of the state is up to date.
        conditions: the node's conditions, in which `no_isolation` is set while there is a `problem`.
        unreported: returns this node's task reports that the cluster has not committed yet, by task id; see
            `on_task_report`.
        drained: returns once the reverse proxy no longer sends requests to a local task that the cluster has deleted.

    Attributes:
        problem: why the kernel's rules are out of date or ineffective; None if they are fine.
        enforced: the cluster state that the kernel's rules were built from; None if there are no rules, or while they
            cannot be updated.
        counts: the number of new connections by (policy, verdict), as last read. They restart at 0 when the table is
            replaced.
    """

    def __init__(
        self,
        *,
        node_id: str,
        fsm: StateMachine,
        mesh: Mesh,
        bridge: str,
        caught_up: Callable[[], Awaitable[None]],
        conditions: NodeConditions | None = None,
        unreported: Callable[[], Mapping[str, TaskReport]] = dict,
        drained: Callable[[str], Awaitable[None]] | None = None,
        restrictions: PortRestrictions | None = None,
        nft: Nft | None = None,
        config: NftablesControllerConfig | None = None,
    ) -> None:
        self._fsm = fsm
        self._mesh = mesh
        self._bridge = BridgeConfigurator(bridge)
        self._proof = BridgeVerifier(bridge)
        self._conditions = conditions or NodeConditions()
        self._next_round = trio.Event()
        self._is_awaited = False
        self._caught_up = caught_up
        self._unreported = unreported
        self._drained = drained
        self._restrictions = restrictions
        self._forgotten = AbandonedReplicas(fsm, node_id)
        self._nft = nft or Nft()
        self._config = config or NftablesControllerConfig()
        self._node_id = node_id
        self._compiler = RulesetCompiler(node_id, publishes_ipv6=mesh.has_ipv6)
        self._touched_apps: set[str] = set()
        self._in_kernel: Ruleset | None = None
        self._in_kernel6: Ruleset | None = None
        self._seen_generation: int | None = None
        self._next_table_check_s = 0.0
        self._next_bridge_check_s = 0.0
        self._next_network_check_s = 0.0
        self._own_networks: tuple[HostNetwork, ...] = ()
        self._changed = trio.Event()
        self._scope = trio.CancelScope()
        self._is_removed = False
        self._deleting = trio.CapacityLimiter(1)
        """Serializes conntrack deletions: each reads the kernel's whole table, and a drained node stops all its
        replicas at once.
        """
        self.problem: str | None = None
        self.enforced: State | None = None
        self._enforced_changed = trio.Event()
        self.counts: dict[tuple[str, str], int] = {}

    async def wait_until_task_may_start(self, task_id: str) -> None:
        """Wait until the nftables rules are ready for the task's containers to start.

        Returns at once if the task needs no isolation, and otherwise after the rules have been verified.

        Raises:
            NetworkNotReady: the node cannot isolate the containers now.
        """
        state = self._fsm.state
        task = state.tasks.get(task_id)
        if task is None:
            raise NetworkNotReady("the node's packet rules do not know this container yet")
        if not needs_isolation(state, task.app, state.resolve_task_spec(task)):
            return
        self._is_awaited = True
        self._changed.set()
        with trio.move_on_after(self._config.longest_admission_s):
            await self._next_round.wait()
            if self.problem is None and self.enforced is not None:
                return
        reason = self.problem or "its packet rules are not loaded yet"
        raise NetworkNotReady(f"not started, because node {self._node_id} cannot isolate it: {reason}")

    async def delete_closed_conntrack_entries(self, task_id: str) -> None:
        """Delete the conntrack entries of a replica's closed connections.

        Call this after draining the replica and before stopping it; otherwise Docker's own cleanup may delete the entry
        of a new connection that reuses a client port. See `conntrack.delete_closed_tcp_flows`.
        """
        task = self._fsm.state.tasks.get(task_id)
        if task is None or self._in_kernel is None:
            return
        try:
            for address in filter(None, task.addresses):
                await trio.to_thread.run_sync(conntrack.delete_closed_tcp_flows, address, limiter=self._deleting)
        except NftError as error:
            log.warning("closed_connections_not_deleted", task=task_id, reason=str(error))

    def on_task_report(self) -> None:
        """Signal that `unreported` has a new report, which may contain the address of a newly started container."""
        if self._compiler.enforces_restrictions:
            self._changed.set()

    async def wait_for_enforced_change(self) -> None:
        """Wait until `enforced` changes."""
        await self._enforced_changed.wait()

    def _set_enforced_state(self, state: State | None) -> None:
        self.enforced = state
        self._enforced_changed.set()
        self._enforced_changed = trio.Event()

    async def run(self) -> None:
        """Maintain the rules until cancelled. The tables are left in place, so that connections continue."""
        if self._is_removed:
            return
        # An error may have left the compiler half updated, so each run compiles and writes all rules.
        self._scope = trio.CancelScope()
        self._compiler = RulesetCompiler(self._node_id, publishes_ipv6=self._mesh.has_ipv6)
        self._in_kernel = self._in_kernel6 = None
        self._fsm.add_app_change_listener(self._on_apps_changed)
        self._touched_apps |= set(self._fsm.state.apps)
        backoff = Backoff(first_s=self._config.retry_first_s, last_s=self._config.retry_last_s)
        try:
            with self._scope:
                await self._wait_before_replacing_old_rules()
                async with trio.open_nursery() as nursery:
                    if self._restrictions is not None:
                        await self._restrictions.wait_until_known()
                        nursery.start_soon(self._wake_on_change, self._restrictions.wait_for_change)
                    nursery.start_soon(traffic_log.follow, LOG_GROUP)
                    nursery.start_soon(self._wake_on_state_change, select_route_input_tables(self._fsm.state))
                    nursery.start_soon(self._wake_on_change, self._mesh.proxied_changed)
                    nursery.start_soon(self._wake_on_change, self._mesh.taken_changed)
                    await self._reconcile_forever(backoff, nursery)
        finally:
            self._fsm.remove_app_change_listener(self._on_apps_changed)

    async def _wait_before_replacing_old_rules(self) -> None:
        """If an earlier daemon left rules, keep them until the local Raft replica has caught up, or until a timeout.

        Rules built from an outdated state would close published ports.
        """
        try:
            has_rules = bool(await self._nft.chains())
        except NftError as error:
            log.info("packet_rules_unknown", reason=str(error))
            return
        if has_rules:
            with trio.move_on_after(self._config.longest_adoption_s):
                await self._caught_up()

    async def _reconcile_forever(self, backoff: Backoff, nursery: trio.Nursery) -> None:
        while True:
            self._changed = trio.Event()
            this_round, self._next_round = self._next_round, trio.Event()
            is_awaited, self._is_awaited = self._is_awaited, False
            self._bridge.detect_bridge_change()
            try:
                if is_awaited:
                    await self._check_tables()
                await self._refresh_host_networks()
                for task in self._forgotten.take_newly_abandoned():
                    nursery.start_soon(self._drain_abandoned_replica, task)
                await self._reconcile()
            except NftError as error:
                self._in_kernel = self._in_kernel6 = None
                self._set_enforced_state(None)
                self._set_problem(str(error))
                this_round.set()
                await trio.sleep(backoff.next_delay_s())
                continue
            await self._reassign_udp_clients()
            self._set_problem(
                await self._configure_and_verify_bridge(check_all=is_awaited and self.problem is not None)
            )
            this_round.set()
            backoff.reset()
            with trio.move_on_at(self._next_table_check_s):
                await self._changed.wait()
            if trio.current_time() >= self._next_table_check_s:
                await self._check_tables()
                self._next_table_check_s = trio.current_time() + self._config.table_check_s

    async def _refresh_host_networks(self) -> None:
        """Read the machine's own networks, if a check is due.

        This must happen before the first rules are written. They reject unused addresses in the overlay's ranges, and
        so would cut the machine off from its own networks within those ranges.
        """
        if trio.current_time() < self._next_network_check_s:
            return
        try:
            self._own_networks = await trio.to_thread.run_sync(netlink_reader.read_own_networks)
        except OverlayError as error:
            raise NftError(str(error)) from error
        self._next_network_check_s = trio.current_time() + self._config.host_check_s

    async def _reassign_udp_clients(self) -> None:
        """Delete stale conntrack entries so that UDP clients move to current backends.

        This must follow the rule update, because the new rules choose the clients' new backends.
        """
        overlay, frontends = self._compiler.take_changed_udp_backends()
        opened, of_ipv6 = self._compiler.take_newly_served_udp_ports(), self._compiler.take_changed_udp6_backends()
        if overlay is None or not (frontends or opened or of_ipv6):
            return
        fronts = sorted(map(str, islice({*frontends, *opened, *of_ipv6}, _MAX_LOGGED_FRONTENDS)))
        try:
            deleted = await trio.to_thread.run_sync(conntrack.delete_stale_udp_entries, frontends, overlay, opened)
            if of_ipv6 and (own6 := find_local_ipv6_subnet(self._fsm.state, self._node_id)) is not None:
                deleted += await trio.to_thread.run_sync(conntrack.delete_stale_udp6_entries, of_ipv6, own6.subnet)
        except NftError as error:
            log.warning("datagrams_not_moved", fronts=fronts, reason=str(error))
            return
        if deleted:
            log.info("datagrams_moved", fronts=fronts, clients=deleted)

    async def _configure_and_verify_bridge(self, *, check_all: bool) -> str | None:
        check_all = check_all or trio.current_time() >= self._next_bridge_check_s
        if check_all:
            self._next_bridge_check_s = trio.current_time() + self._config.host_check_s
        while True:
            problem = await self._bridge.ensure_configured(check_all=check_all)
            is_probed = problem is None and self._in_kernel is not None
            if is_probed:
                problem = await self._proof.explain_rules_not_applied(
                    has_ipv6=find_local_ipv6_subnet(self._fsm.state, self._node_id) is not None
                )
            # The engine replaces the bridge for a new cluster or subnet. A probe of the old bridge does not count.
            if not self._bridge.detect_bridge_change():
                break
        if is_probed and self._compiler.is_bridge_filtered is not (problem is None):
            self._compiler.is_bridge_filtered = problem is None
            self._changed.set()
        return problem

    async def remove(self) -> None:
        """Stop `run` and remove the tables. Raises NftError."""
        self._is_removed = True
        self._scope.cancel()
        await self._nft.apply(
            [*make_remove_table_commands(), *(() if self._in_kernel6 is None else make_remove_table_commands(IPV6))]
        )

    def _on_apps_changed(self, apps: Set[str]) -> None:
        self._touched_apps |= apps

    async def _wake_on_state_change(self, inputs: Mapping[str, object]) -> None:
        while True:
            await self._fsm.wait_for_change(**inputs)
            inputs = select_route_input_tables(self._fsm.state)
            self._changed.set()

    async def _wake_on_change(self, changed: Callable[[], Awaitable[None]]) -> None:
        while True:
            await changed()
            self._changed.set()

    async def _check_tables(self) -> None:
        """Read the counters, and mark the tables for replacement if their chains or sets are not as expected."""
        if self._in_kernel is None:
            return
        try:
            await self._read_counters()
            generation = await self._nft.read_generation()
            if generation == self._seen_generation:
                return
            is_complete = await self._has_all_rules() and await self._has_all_set_elements()
        except NftError as error:
            self._set_problem(str(error))
            self._in_kernel = self._in_kernel6 = None
            return
        if is_complete:
            self._seen_generation = generation
        else:
            self._in_kernel = self._in_kernel6 = None

    def _list_loaded_rulesets(self) -> list[Ruleset]:
        return [ruleset for ruleset in (self._in_kernel, self._in_kernel6) if ruleset is not None]

    async def _has_all_rules(self) -> bool:
        actual, rules = await self._nft.chains(), await self._nft.count_rules()
        expected = {
            (ruleset.family.table, name): len(chain.rules)
            for ruleset in self._list_loaded_rulesets()
            for name, chain in ruleset.chains.items()
        }
        # `nft flush table` leaves the chains, without their rules.
        if {chain: rules.get(chain, 0) for chain in actual} == expected:
            return True
        log.warning("packet_rules_were_changed", missing=len(expected.keys() - actual))
        return False

    async def _has_all_set_elements(self) -> bool:
        for ruleset in self._list_loaded_rulesets():
            expected = {name: len(each.elements) for name, each in ruleset.sets.items() if each.elements}
            actual = await self._nft.count_set_elements(ruleset.family, expected.keys())
            # The kernel stores a range as up to two elements.
            if incomplete := [name for name, count in expected.items() if actual[name] < count]:
                log.warning("packet_rules_were_changed", incomplete_sets=len(incomplete))
                return False
        return True

    async def _read_counters(self) -> None:
        packets: Counter[str] = Counter()
        for ruleset in (self._in_kernel, self._in_kernel6):
            if ruleset is not None and ruleset.counters:
                packets.update(await self._nft.read_counters(ruleset.family))
        by_counter = {
            PolicyObjectNames(name).counter_name(verdict): (name, verdict)
            for name in self._fsm.state.network_policies
            for verdict in VERDICTS
        }
        self.counts = {by_counter[name]: count for name, count in packets.items() if name in by_counter}

    async def _reconcile(self) -> None:
        touched, self._touched_apps = self._touched_apps, set()
        state = self._fsm.state
        proxied, taken = dict(self._mesh.proxied), self._mesh.taken
        unreported = dict(self._unreported())
        touched |= self._forgotten.apps
        if self._restrictions is not None:
            self._compiler.restricted_versions = self._restrictions.versions
        try:
            kept = self._forgotten.add_to_state(state, unreported)
            steps = self._compiler.update_in_steps(kept, touched, proxied, taken, self._own_networks, unreported)
            wanted = await run_steps_cooperatively(steps)
        except BaseException:
            self._touched_apps |= touched
            raise
        if wanted is None:
            if self._in_kernel is not None:
                await self._nft.apply(make_remove_table_commands())
                self._in_kernel = None
            self._set_enforced_state(None)
            return
        # An empty table replaces the rules of an earlier daemon, too.
        has_table6 = self._compiler.ruleset6.chains or self._in_kernel6 or find_local_ipv6_subnet(state, self._node_id)
        wanted6 = self._compiler.ruleset6 if has_table6 else None
        before, before6 = self._in_kernel, self._in_kernel6

        def compare() -> list[Command]:
            return [*_plan_nft_commands(before, wanted), *(_plan_nft_commands(before6, wanted6) if wanted6 else ())]

        is_large = max(len(wanted.chains), 0 if before is None else len(before.chains)) > _MAX_INLINE_CHAINS
        commands = await trio.to_thread.run_sync(compare) if is_large else compare()
        if commands:
            await self._nft.apply(commands)
            self._in_kernel, self._in_kernel6 = wanted, wanted6
        if self._restrictions is not None:
            self._restrictions.enforced = self._compiler.restricted_versions
        self._set_enforced_state(state)

    async def _drain_abandoned_replica(self, task: Task) -> None:
        """Keep the rules of a replica that the cluster has deleted, until the proxy no longer sends it requests."""
        try:
            with trio.move_on_after(self._config.longest_drain_s):
                if self._drained is not None:
                    await self._drained(task.id)
        finally:
            self._forgotten.stop_tracking_replica(task.id)
            self._touched_apps.add(task.app)
            self._changed.set()

    def _set_problem(self, problem: str | None) -> None:
        if problem != self.problem:
            (log.info if problem is None else log.warning)("packet_rules", problem=problem)
        self.problem = problem
        if problem is None:
            self._conditions.clear(ConditionKind.NO_ISOLATION)
        elif self._bridge.bridge_exists:
            # Until the engine has made the bridge, no container is on it.
            self._conditions.set(ConditionKind.NO_ISOLATION, f"containers are not isolated: {problem}")


def _plan_nft_commands(in_kernel: Ruleset | None, wanted: Ruleset) -> list[Command]:
    return make_replace_table_commands(wanted) if in_kernel is None else diff_rulesets(in_kernel, wanted)
