"""Keeps this node's HAProxy configuration in sync with the routes in the cluster state.

Added and removed replicas, weights and renewed certificates are applied at runtime. Other changes need a reload, which
interrupts no request. HAProxy outlives the daemon, and the next daemon adopts the running process.
"""

import errno
import json
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence, Set
from itertools import chain
from pathlib import Path
from typing import Protocol

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.certificate import PemBundle
from consensus.model.domain_settings import DomainSettings
from consensus.model.namespace import strip_namespace
from consensus.model.node import ConditionKind
from consensus.model.published_port import PublishedPort
from consensus.model.setting import read_settings_section
from consensus.queries.network.domains import get_api_domain
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.network.dial import Dialer
from runtime.network.floating_listeners import list_unbound_addresses
from runtime.network.nft.load_balancing import LocalOverlayConfig
from runtime.node.conditions import NodeConditions
from runtime.proxy import request_holding
from runtime.proxy.config import Config
from runtime.proxy.config_assembly import AssembledConfig, ProxyNodeFacts, assemble_backend_servers, assemble_config
from runtime.proxy.haproxy import (
    ConfigRefused,
    Haproxy,
    ProxyError,
    find_haproxy_binary,
    worker_user,
    write_private_file,
)
from runtime.proxy.live_servers import LiveServers, has_relayed_servers
from runtime.proxy.login_rules import NO_LOGINS
from runtime.proxy.memo import Memo
from runtime.proxy.old_workers import OldWorkers
from runtime.proxy.ports import check_port_free, check_port_shareable, expand_bind_address
from runtime.proxy.rejected_routes import bisect_rejected_targets, format_domain_problems, summarize_domain_problems
from runtime.proxy.relays import Handler, Relays
from runtime.proxy.request_metrics import RequestMetricsCollector
from runtime.proxy.revoked_login_streams import RevokedLoginStreamCloser
from runtime.proxy.route_targets import (
    UNEXPECTED,
    RouteTarget,
    TargetChanges,
    TargetTable,
    build_api_target,
    list_targets_changing_app,
)
from runtime.proxy.worker_queries import count_requests
from runtime.supervision.error_boundary import collect_failed_units, leave_out_failing

log = structlog.get_logger()

WATCH_S = 5.0
"""Poll interval for checking that HAProxy is still running."""
RELOAD_PAUSE_S = 1.0
"""Minimum interval between reloads. Each reload leaves old workers running until their clients finish."""
_MAX_APPS_INLINE = 50
"""If more apps than this have changed, their route targets are recomputed in a worker thread."""
_SUCCESS_PREFIXES = ("New server registered", "IP changed", "port changed", "no need to change")
"""Prefixes of HAProxy's responses to successful commands. An empty response also means success."""
_MAX_MESSAGE = 1000
_CATCH_UP_S = 1.0
_SYNC_S = 8.0
_TARGET_INPUTS = ("apps", "specs", "tasks", "services", "deployments", "nodes", "cluster", "restores", "volume_groups")
_CONFIG_INPUTS = ("network_policies", "certificates", "settings", "tenants", "addresses")
_LOGIN_INPUTS = ("users", "groups", "revoked_tokens", "second_factors", "cluster")


class CertificateSource(Protocol):
    """Source of the issued TLS certificates, indexed by their keys in the cluster state."""

    async def current(self) -> Mapping[str, PemBundle]: ...


class _LoadedConfig(Struct, frozen=True, kw_only=True):
    """The configuration that the running workers have loaded.

    Attributes:
        certificates: the contents of the certificate files, by file name.
    """

    config: Config
    certificates: Mapping[str, str]


def _render_auxiliary_files(config: Config, certificates: Mapping[str, str]) -> dict[str, str]:
    """Return the contents of all auxiliary files that the configuration uses, by file name."""
    lists = {name: "".join(f"{each}\n" for each in sorted(listed)) for name, listed in config.addresses.items()}
    return {**config.files, **lists, **certificates}


def _assemble_isolating_failures(
    targets: Sequence[RouteTarget], assemble_some: Callable[[Sequence[RouteTarget]], AssembledConfig]
) -> AssembledConfig:
    """Assemble the configuration for `targets`, disabling all routes of any app that causes an unexpected error."""

    def assemble_apps(apps: Sequence[str]) -> AssembledConfig:
        chosen = frozenset(apps)
        return assemble_some([target for target in targets if target.app in chosen])

    apps = dict.fromkeys(target.app for target in targets)
    with collect_failed_units() as failed:
        assembled = leave_out_failing("app", apps, assemble_apps)
    if not failed:
        return assembled
    targets = [
        replace(each, replicas=(), problem=UNEXPECTED) if f"app {each.app}" in failed else each for each in targets
    ]
    return leave_out_failing("app", apps, assemble_apps)


class DaemonServices(Struct, frozen=True, kw_only=True):
    """The parts of the daemon to which the proxy passes connections, or from which it gets keys and secrets.

    Attributes:
        api: the URL of this node's API.
        to_api: passes a connection for the API's domain to the API; None if this node must not serve that domain.
        gate: handles HAProxy's requests to confirm that a write is replicated before its response is sent.
        secret: returns the value of a secret, by namespace and reference.
        token_key: returns the key for the API's tokens.
    """

    api: str
    to_api: Handler | None
    gate: Handler
    certificates: CertificateSource
    secret: Callable[[str, str], bytes]
    token_key: Callable[[], bytes]


class ProxyDriver:
    """Keeps this node's HAProxy in sync with the routes in the replicated state.

    Args:
        bind: the address that the daemon binds.
        requests: the path of the access log.
        local_overlay: returns this node's overlay network settings, or None if the node is not in the overlay.
        caught_up: returns once this node's copy of the state is up to date. Until then, a running proxy is left
            unchanged.
    """

    def __init__(
        self,
        *,
        node_id: str,
        fsm: StateMachine,
        dialer: Dialer,
        folder: MemoryFolder,
        requests: Path,
        bind: str,
        services: DaemonServices,
        local_overlay: Callable[[State, str], LocalOverlayConfig | None],
        conditions: NodeConditions,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._services = services
        self._fsm = fsm
        self._folder = folder
        self._local_overlay = local_overlay
        self._conditions = conditions
        self._caught_up = caught_up
        self._table = TargetTable()
        self._memo = Memo()
        self._written: dict[str, str] = {}
        """The contents of the auxiliary files that this daemon has written, by file name."""
        self._touched_apps: set[str] = set()
        self._haproxy = Haproxy(folder.path, requests)
        self.figures = RequestMetricsCollector(self._haproxy)
        """Metrics of the requests to apps."""
        self._old_workers = OldWorkers(self._haproxy, folder.path)
        self._login_streams = RevokedLoginStreamCloser(self._haproxy)
        self._has_logins = False
        self._secret_names: set[str] = set()
        """Names, without namespaces, of the secrets that hold the routes' basic authentication users."""
        self._relays = Relays(folder.path / "relays", dialer, user=(worker_user() or (None,))[0], gate=services.gate)
        self._node = ProxyNodeFacts(
            node_id=node_id,
            addresses=expand_bind_address(bind),
            api=services.api,
            api_socket=None if services.to_api is None else self._relays.api_path,
            folder=folder.path,
            relay=self._relays.path,
            secret=services.secret,
            token_key=services.token_key,
        )
        self._serving: _LoadedConfig | None = None
        self._live = LiveServers({})
        self._refused: dict[bytes, str] = {}
        """HAProxy's reason for each rejected target, keyed by `AssembledConfig.digests`. A target is retried when it
        changes.
        """
        self._held: frozenset[int] = frozenset()
        """The ports that the running proxy has open."""
        self._port_holders: dict[PublishedPort, str] = {}
        """The app that published each port that the last update could not open."""
        self._reload_after_s = self._again_at_s = -math.inf
        self._backoff = Backoff(first_s=1.0, last_s=30.0)
        self._updating = trio.Lock()
        self._is_removed = self._wants_reload = False
        self._round_ended = trio.Event()
        self._is_in_round = False
        self._applied_index = -1
        """The log index of the last state that was applied without deferring a reload."""
        self._is_taken_over = False
        """True once no proxy is running with an earlier daemon's configuration, or the attempt to replace it has
        failed.
        """
        self._waiting = trio.CancelScope()
        self._seen = State()
        self._overlay: LocalOverlayConfig | None = None
        self._has_news = trio.Event()
        self.news = 0
        """Counter that increases whenever `config` may have gained or lost a route, or a route's only replica."""

    def _record_changed_apps(self, apps: Set[str]) -> None:
        self._touched_apps |= apps

    async def run(self) -> None:
        """Run until cancelled, which leaves HAProxy running."""
        self._fsm.add_app_change_listener(self._record_changed_apps)
        self._touched_apps |= set(self._fsm.state.apps)
        try:
            await self._adopt_running_proxy()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._old_workers.run)
                nursery.start_soon(self._login_streams.run)
                await self._sync_loop(nursery)
                nursery.cancel_scope.cancel()
        finally:
            self._fsm.remove_app_change_listener(self._record_changed_apps)
            # An error may have interrupted an update, so the next run loads the whole configuration.
            self._table, self._seen, self._serving, self._again_at_s = TargetTable(), State(), None, -math.inf
            self._relays.close_all_sockets()

    async def remove(self) -> None:
        """Stop HAProxy permanently and remove its files. Called when this node has left the cluster."""
        async with self._updating:
            self._is_removed = True
            await self._haproxy.stop(at_once=True)
            try:
                await trio.to_thread.run_sync(self._folder.remove)
            except OSError as error:
                log.warning("proxy_not_removed", reason=str(error))

    async def _adopt_running_proxy(self) -> None:
        """Adopt a proxy that an earlier daemon left running.

        Waits for the local state to catch up first, because the proxy knows more replicas than a stale state does.
        """
        if await self._haproxy.find_orphans():
            # The first update replaces them.
            await self._caught_up()
            return
        if not await self._is_running():
            self._is_taken_over = True
            return
        try:
            self._held = frozenset(json.loads((self._folder.path / "ports").read_text()))
        except (OSError, ValueError) as error:
            log.warning("proxy_unknown", reason=str(error))
            await self._haproxy.stop(at_once=True)
        else:
            await self._caught_up()

    async def _sync_loop(self, nursery: trio.Nursery) -> None:
        while True:
            state, index, self._is_in_round = self._fsm.state, self._fsm.watch.index, True
            self._waiting = trio.CancelScope()
            if self._wants_reload:
                self._wants_reload, self._serving, self._again_at_s = False, None, -math.inf
            changes = await self._find_target_changes(state)
            if not changes.is_empty or trio.current_time() >= self._again_at_s:
                async with self._updating:
                    if self._is_removed:
                        return
                    is_small = bool(changes.targets) and not changes.needs_full_update
                    if not (is_small and await self._try_update_servers_only(changes.targets)):
                        await self._run_full_update(state, nursery)
            self._is_taken_over, self._is_in_round = True, False
            if self._again_at_s > self._reload_after_s:
                self._applied_index = index
            self._round_ended.set()
            self._round_ended = trio.Event()
            self._haproxy.truncate_error_log()
            self._waiting.deadline = min(self._again_at_s, trio.current_time() + WATCH_S)
            with self._waiting as wait:
                await self._fsm.wait_for_change(**self._select_watched_tables(state))
            if wait.cancelled_caught and self._serving is not None:
                await self._schedule_restart_or_reload()

    def _select_watched_tables(self, state: State) -> dict[str, object]:
        """Return the tables that `_find_target_changes` compares, by name."""
        return state.select_fields(
            *_TARGET_INPUTS, *_CONFIG_INPUTS, *(_LOGIN_INPUTS if self._has_logins else ()), "secrets"
        )

    async def _schedule_restart_or_reload(self) -> None:
        """Schedule a restart if HAProxy has exited, or a reload if a newer version is installed."""
        if not await self._is_running():
            log.warning("proxy_ended")
            self._forget_loaded_config()
            self._again_at_s = -math.inf
        elif self._haproxy.is_outdated():
            log.info("proxy_updated")
            self._refused = {}
            self._serving = None
            self._again_at_s = -math.inf

    async def _is_running(self) -> bool:
        try:
            return await self._haproxy.processes() is not None
        except ProxyError as error:
            log.warning("proxy_silent", reason=str(error))
            return True

    async def _find_target_changes(self, state: State) -> TargetChanges:
        """Return the possible changes to the configuration since the last call."""
        before, self._seen = self._seen, state
        touched, self._touched_apps = self._touched_apps, set()
        apps = self._table.find_affected_apps(state, touched)
        if len(apps) <= _MAX_APPS_INLINE:
            changes = self._table.update(state, apps)
        else:
            changes = await trio.to_thread.run_sync(self._table.update, state, apps)

        def differ(*tables: str) -> bool:
            return any(getattr(before, table) is not getattr(state, table) for table in tables)

        changed = differ(*_CONFIG_INPUTS)
        if differ("cluster", "nodes"):
            overlay, self._overlay = self._overlay, self._local_overlay(state, self._node.node_id)
            changed |= overlay != self._overlay
        # Network policies refer to other containers, whose addresses may have changed.
        changed |= bool(state.network_policies) and (bool(changes.targets) or differ("tasks"))
        changed |= self._has_logins and differ(*_LOGIN_INPUTS)
        if any(state.find_app_publishing_port(port) != app for port, app in self._port_holders.items()):
            # The app's socket may close a moment later, so the retries start again with the shortest delay.
            self._backoff.reset()
            changed = True
        if self._secret_names:
            changed |= not self._secret_names.isdisjoint(map(strip_namespace, state.secrets.diff(before.secrets)))
        return replace(changes, needs_full_update=True) if changed else changes

    async def _try_update_servers_only(self, targets: Sequence[RouteTarget]) -> bool:
        """Update only the servers of `targets`, ignoring other routes. Return False if a full update is needed.

        A full update is needed while an update is pending or a problem is being reported, and for replicas behind
        relays.
        """
        serving = self._serving
        if serving is None or self._again_at_s < math.inf:
            return False
        known = serving.config.servers
        try:
            servers = assemble_backend_servers(self._node, targets, self._overlay)
            if any(
                name not in known or has_relayed_servers(known[name]) or has_relayed_servers(own)
                for name, own in servers.items()
            ):
                return False
            if self._live.needs_reload(servers):
                return False
            await self._send_to_all_workers(
                self._live.make_sync_commands(servers, servers), self._live.list_changed_targets(servers)
            )
            await self._delete_unused_servers()
            config = replace(serving.config, servers={**known, **servers})
            await self._haproxy.save_config(await trio.to_thread.run_sync(lambda: config.text))
        except Exception as error:
            # The full update reloads the configuration, and reports a persistent error with the app that causes it.
            log.info("proxy_servers_not_changed", reason=str(error))
            self._serving = None
            return False
        self._serving = replace(serving, config=config)
        if any(config.list_replicas(name) and not serving.config.list_replicas(name) for name in servers):
            self._notify_route_change()
        return True

    def _forget_loaded_config(self) -> None:
        self._serving, self._live, self._held = None, LiveServers({}), frozenset()
        self._memo, self._written = Memo(), {}
        self._old_workers.record_access_rules(frozenset())
        self._login_streams.set_protected_routes({}, NO_LOGINS)
        self._notify_route_change()

    @property
    def open_ports(self) -> frozenset[int]:
        """The ports that HAProxy listens on."""
        return self._held

    @property
    def config(self) -> Config | None:
        """The configuration that the running workers have loaded; None while that is not known."""
        return None if self._serving is None else self._serving.config

    async def wait_for_route_change(self, seen: int) -> None:
        """Block until the counter of route changes (`news`) differs from `seen`."""
        while self.news == seen:
            await self._has_news.wait()

    def _notify_route_change(self) -> None:
        self.news += 1
        self._has_news.set()
        self._has_news = trio.Event()

    @property
    def pid_file(self) -> Path:
        return self._haproxy.pid_file

    def is_alive(self) -> bool:
        return self._haproxy.is_alive()

    def close_keep_alive_connections(self) -> None:
        """Request a reload, which makes the old workers close each client connection after its next response."""
        self._wants_reload = True
        self._waiting.cancel()

    def may_route_to(self, task_id: str) -> bool:
        """Return whether this proxy may send new requests to the given replica.

        A proxy that an earlier daemon left running is assumed to send requests to any replica.
        """
        if self._serving is None:
            return bool(self._held) or not self._is_taken_over
        return any(task_id in servers for servers in self._serving.config.servers.values())

    async def find_replicas_with_requests(self, task_ids: Iterable[str]) -> list[str]:
        """Return the replicas among `task_ids` that are handling a request from this proxy. Raises ProxyError.

        A replica whose route has moved to another app counts as busy until the reload, because it gets the route's
        requests until then. While the proxy lags behind the state, all replicas count as busy, because the proxy may
        not be queueing their requests yet.
        """
        if self._held and not await self._wait_until_tasks_applied():
            return sorted(task_ids)
        processes = await self._haproxy.processes() if self._held else None
        busy = {replica for name in self._live.handed_over for replica in self._live.present[name]}
        for worker in () if processes is None else processes.workers:
            busy.update(await count_requests(self._haproxy, worker))
        return sorted(busy.intersection(task_ids))

    async def sync(self) -> bool:
        """Wait briefly for the proxy to apply the current state, including any reload. Return whether it did."""
        index = self._fsm.watch.index
        if not self._fsm.state.apps_by_domain:
            return True
        with trio.move_on_after(_SYNC_S):
            # The latest log entries may affect no route, in which case they would not start an update round.
            self._waiting.cancel()
            while self._applied_index < index:
                await self._round_ended.wait()
        return self._applied_index >= index

    async def _wait_until_tasks_applied(self) -> bool:
        """Wait briefly for the proxy to reflect the current tasks. Return whether it does."""
        with trio.move_on_after(_CATCH_UP_S) as wait:
            if self._is_in_round:
                await self._round_ended.wait()
            if self._is_in_round or self._seen.tasks is not self._fsm.state.tasks:
                await self._round_ended.wait()
        return not wait.cancelled_caught

    async def _run_full_update(self, state: State, nursery: trio.Nursery) -> None:
        """Sync HAProxy with `state`, and report any unserved domains as a node condition."""
        self._again_at_s, self._port_holders = math.inf, {}
        targets = self._table.targets
        self._has_logins = any(target.route.login_groups for target in targets)
        self._secret_names = {
            strip_namespace(each.route.basic_auth) for each in targets if each.route.basic_auth is not None
        }
        if (domain := get_api_domain(state)) is not None:
            targets = (*targets, build_api_target(domain, is_served=self._services.to_api is not None))
        problems: dict[str, str] = {}
        try:
            if await self._haproxy.stop_orphans():
                log.info("proxy_orphan_stopped")
                self._forget_loaded_config()
            if targets:
                problems = await self._apply_targets(state, targets, nursery)
            elif self._held:
                await self._haproxy.stop()
                await self._relays.update((), nursery)
                self._forget_loaded_config()
        except (ProxyError, OSError) as error:
            problems = {"": str(error)[:_MAX_MESSAGE]}
        if problems:
            self._conditions.set(ConditionKind.DOMAINS_CLOSED, format_domain_problems(problems), domains=problems)
            self._again_at_s = min(self._again_at_s, trio.current_time() + self._backoff.next_delay_s())
        else:
            self._conditions.clear(ConditionKind.DOMAINS_CLOSED)
            self._backoff.reset()

    async def _apply_targets(
        self, state: State, targets: tuple[RouteTarget, ...], nursery: trio.Nursery
    ) -> dict[str, str]:
        """Apply `targets` to HAProxy, and return the reasons for any domains that cannot be served.

        The result has the format of `NodeCondition.domains`. Raises ProxyError or OSError.
        """
        find_haproxy_binary()
        folder = await trio.to_thread.run_sync(self._folder.open)
        settings = read_settings_section(state.settings, DomainSettings)
        opened, problems = await self._find_usable_ports(settings)
        floating = self._list_floating_addresses(state, opened, problems)
        bundles, overlay = await self._services.certificates.current(), self._overlay

        def assemble_some(some: Sequence[RouteTarget]) -> AssembledConfig:
            return assemble_config(
                self._node,
                state,
                some,
                settings=settings,
                opened=opened,
                overlay=overlay,
                bundles=bundles,
                refused=self._refused,
                floating=floating,
                memo=self._memo,
            )

        assembled = await trio.to_thread.run_sync(_assemble_isolating_failures, targets, assemble_some)
        with_login = {target.name: target.route for target in targets if target.route.login_groups}
        self._login_streams.set_protected_routes(with_login, assembled.logins)
        await self._relays.update(assembled.relayed, nursery, api=self._services.to_api if settings.api else None)
        try:
            await self._apply_config(assembled.config, assembled.certificates)
        except ConfigRefused:
            refused = await self._find_rejected_targets(
                [each for each in targets if each.name in assembled.config.servers], assemble_some
            )
            if not refused:
                raise
            self._refused |= {assembled.digests[name]: f"haproxy refuses it: {why}" for name, why in refused.items()}
            assembled = await trio.to_thread.run_sync(_assemble_isolating_failures, targets, assemble_some)
            await self._apply_config(assembled.config, assembled.certificates)
        self._refused = {each: self._refused[each] for each in assembled.digests.values() if each in self._refused}
        if self._serving is not None and self._serving.config is assembled.config:
            self._held = opened
            await trio.to_thread.run_sync(write_private_file, folder / "ports", json.dumps(sorted(opened)))
        return ({"": "; ".join(problems)} if problems else {}) | summarize_domain_problems(assembled.problems)

    async def _find_rejected_targets(
        self, targets: Sequence[RouteTarget], assemble_some: Callable[[Sequence[RouteTarget]], AssembledConfig]
    ) -> dict[str, str]:
        """Return HAProxy's error for each target that it rejects, by target name.

        The result is empty if HAProxy also rejects a configuration with no targets.
        """

        async def check(some: Sequence[RouteTarget]) -> str:
            trial = await trio.to_thread.run_sync(assemble_some, some)
            # A running proxy reads its files only on reload, and all files are rewritten before a reload.
            await trio.to_thread.run_sync(
                self._write_auxiliary_files, _render_auxiliary_files(trial.config, trial.certificates)
            )
            try:
                await self._haproxy.validate_config(trial.config.text)
            except ConfigRefused as error:
                return str(error)
            return ""

        return {} if await check(()) else await bisect_rejected_targets(targets, check)

    async def _find_usable_ports(self, settings: DomainSettings) -> tuple[frozenset[int], list[str]]:
        """Return the ports that are free or already open in the proxy, and the reasons why the others are not."""
        opened, problems = set[int](), list[str]()
        for port in (settings.http_port, settings.https_port):
            try:
                if port not in self._held:
                    check_port_free(self._node.addresses, port)
            except OSError as error:
                reason = os.strerror(error.errno or 0).lower()
                published = PublishedPort(port, "tcp")
                if holder := self._fsm.state.find_app_publishing_port(published):
                    self._port_holders[published] = holder
                advice = f", app {holder} publishes it, even while stopped: delete that app or its port"
                by = advice if holder and error.errno == errno.EADDRINUSE else ""
                problems.append(f"port {port} cannot be opened for domains: {reason}{by}")
            else:
                opened.add(port)
        if not opened:
            await self._haproxy.stop()
            self._forget_loaded_config()
            raise ProxyError("; ".join(problems))
        return frozenset(opened), problems

    def _list_floating_addresses(self, state: State, ports: Set[int], problems: list[str]) -> tuple[str, ...]:
        """Return the floating addresses that need their own sockets. Report any that are in use in `problems`."""
        usable = []
        for address in list_unbound_addresses(state, self._node.addresses):
            try:
                for port in sorted(ports):
                    check_port_shareable(address, port)
            except OSError as error:
                reason = os.strerror(error.errno or 0).lower()
                problems.append(f"port {port} cannot be opened for domains at {address}: {reason}")
            else:
                usable.append(address)
        return tuple(usable)

    async def _apply_config(self, config: Config, certificates: Mapping[str, str]) -> None:
        """Apply `config` through runtime commands if possible, and otherwise reload HAProxy.

        If the last reload was too recent, the reload is deferred by setting `_again_at_s`.
        """
        serving = self._serving
        if serving is not None:
            needs_reload = self._live.needs_reload(config.servers)
            # A route reaches its new app only after the reload. Until then, the old app serves it while draining.
            self._live.handed_over = list_targets_changing_app(self._live.present, config.servers)
            deferred = self._live.handed_over | self._list_targets_awaiting_reload(serving.config, config)
            targets = [name for name in self._live.present if name not in deferred]
            changed = self._live.list_changed_targets(config.servers)
            commands = chain(
                self._make_acl_update_commands(config), self._live.make_sync_commands(config.servers, targets)
            )
            await self._send_to_all_workers(commands, changed)
            await self._delete_unused_servers()
            same = (serving.config.sections, serving.config.files) == (config.sections, config.files)
            if same and not needs_reload:
                await self._load_renewed_certificates(serving.certificates, certificates)
                await self._haproxy.save_config(config.text)
                self._serving = _LoadedConfig(config=config, certificates=certificates)
                self._notify_route_change()
                return
            if trio.current_time() < self._reload_after_s:
                self._again_at_s = self._reload_after_s
                # The workers already have the new address lists, so later commands must be computed from them.
                lists = {name: config.addresses.get(name, each) for name, each in serving.config.addresses.items()}
                self._serving = replace(serving, config=replace(serving.config, addresses=lists))
                return
        await trio.to_thread.run_sync(self._write_auxiliary_files, _render_auxiliary_files(config, certificates))
        await self.figures.read()
        await self._haproxy.use(config.text)
        self._reload_after_s = trio.current_time() + RELOAD_PAUSE_S
        self._serving, self._live = _LoadedConfig(config=config, certificates=certificates), LiveServers(config.servers)
        self._old_workers.record_access_rules(config.guards)
        self._notify_route_change()
        await self._old_workers.terminate_excess_workers()

    def _list_targets_awaiting_reload(self, before: Config, after: Config) -> set[str]:
        """Return the targets whose queued requests must wait for new rules, such as new replicas' network policies."""
        old, new = dict(before.sections), dict(after.sections)
        return {
            name
            for name, servers in after.servers.items()
            if self._live.is_awaiting_replica(name)
            and (old[name] != new[name] or self._live.needs_reload({name: servers}))
        }

    def _make_acl_update_commands(self, config: Config) -> Iterator[str]:
        """Yield the runtime commands that update `Config.addresses`. The files are written before the next reload."""
        assert self._serving is not None
        for name, before in self._serving.config.addresses.items():
            now = config.addresses.get(name, before)
            yield from (f"add acl {self._folder.path}/{name} {each}" for each in sorted(now - before))
            yield from (f"del acl {self._folder.path}/{name} {each}" for each in sorted(before - now))

    def _write_auxiliary_files(self, files: Mapping[str, str]) -> None:
        folder = self._folder.path
        # Skip unchanged files, or each reload could rewrite thousands of certificates.
        written, self._written = self._written, {}
        for name, content in files.items():
            if written.get(name) != content or not os.path.exists(f"{folder}/{name}"):
                write_private_file(folder / name, content)
        self._written = dict(files)
        for path in (*folder.glob("certificate-*.pem"), *folder.glob("page-*.html")):
            if path.name not in files:
                path.unlink(missing_ok=True)

    async def _send_to_all_workers(self, commands: Iterable[str], changed: Sequence[str]) -> None:
        """Send commands to all workers, since old workers may still receive requests. Raises ProxyError.

        Most HAProxy versions refuse to change the servers of an old worker, so old workers are told to resend the
        requests for `changed` targets.
        """
        # Iterating over `commands` updates `_live`.
        not_held = [target for target in changed if not self._live.is_held(target)]
        commands = list(commands)
        if not commands:
            return
        processes = await self._haproxy.processes()
        if processes is None:
            self._forget_loaded_config()
            raise ProxyError("haproxy has exited")
        if not processes.workers:
            # The next update loads the configuration.
            self._serving = None
            raise ProxyError("haproxy is starting")
        newest, *others = processes.workers
        for target in filter(self._live.is_held, not_held):
            await self._haproxy.ask(
                f"@!{newest} {request_holding.make_deadline_reset_command(target, self._folder.path)}"
            )
        for worker in others:
            for target in changed:
                await self._haproxy.ask(f"@!{worker} add acl {self._folder.path}/{request_holding.OUTDATED} {target}")
        for command in commands:
            answer = await self._haproxy.ask(f"@!{newest} {command}")
            if answer and not answer.startswith(_SUCCESS_PREFIXES):
                # The next update loads the configuration.
                self._serving = None
                raise ProxyError(f"haproxy refuses `{command}`: {answer}")
            for worker in others:
                # Ignore the response: an old worker may not know the target.
                await self._haproxy.ask(f"@!{worker} {command}")

    async def _delete_unused_servers(self) -> None:
        for target, replica, command in list(self._live.deletions()):
            if (await self._haproxy.ask(f"@1 {command}")).startswith("Server deleted"):
                del self._live.left[target][replica]

    async def _load_renewed_certificates(self, before: Mapping[str, str], certificates: Mapping[str, str]) -> None:
        """Load renewed certificates into the running worker, under their existing file names. Raises ProxyError."""
        for name, content in certificates.items():
            if before.get(name) == content:
                continue
            path = self._folder.path / name
            self._written.pop(name, None)
            await trio.to_thread.run_sync(write_private_file, path, content)
            for command in (f"set ssl cert {path} <<\n{content}", f"commit ssl cert {path}"):
                answer = await self._haproxy.ask(f"@1 {command}")
                if not any(word in answer for word in ("Transaction created", "Success!")):
                    self._serving = None
                    raise ProxyError(f"haproxy refuses the certificate: {answer}")
