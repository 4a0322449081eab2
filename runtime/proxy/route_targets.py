"""Computes the proxy's route targets: each route that this node serves, with its replicas. Does no I/O."""

import enum
import hashlib
from collections.abc import Collection, Iterable, Sequence, Set
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.domain_page import DomainPage
from consensus.model.http_route import MAX_TIMEOUT_S, OFF, HttpRoute
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.service import Service, Strategy
from consensus.queries.backups.restores import is_paused_by_restore
from consensus.queries.network.app_availability import (
    Availability,
    assess_availability,
    is_stopped_or_suspended,
    list_runtime_dependencies,
    list_runtime_dependents,
)
from consensus.queries.volumes.volume_groups import list_group_tasks
from consensus.store.state import State
from runtime.network.route_table import have_serving_nodes_changed, list_apps_with_changed_deploys
from runtime.network.routes import Backend, make_backend
from runtime.network.weights import compute_weights
from runtime.proxy.auth_servers import ResolvedAuthServer, resolve_auth_server
from runtime.supervision.error_boundary import PersistentErrorBoundary

API = ""
"""The `app` value of the target that routes to this node's API."""
UNEXPECTED = "an unexpected error; see the node's log"
PLAIN_HTTP_SUFFIX = "plain"
"""Name suffix of backends whose domains have no certificate."""
_DEFAULT_PAGE = DomainPage()


class HoldReason(enum.IntEnum):
    """The reason why the proxy is holding (queueing) a route's new requests."""

    NONE = 0
    FOR_DEPENDENCY = 1
    FOR_REPLICA = 2
    FOR_RECOVERY = 3
    """The replicas failed while a dependency was interrupted, and need time to recover after it returns."""


class Replica(Struct, frozen=True):
    """A replica that accepts requests. With `weight` 0, it gets only requests from sticky clients."""

    backend: Backend
    weight: int


class RouteTarget(Struct, frozen=True, kw_only=True, dict=True):
    """A route of an app, with the replicas that serve it.

    Attributes:
        app: the app's key in the state, or `API`.
        strategy: how requests are distributed; see `Strategy`.
        tenant: the tenant of the namespace, if any.
        problem: why the route is not served; "" if it is.
        verifier: the authentication server for the route's `forward_auth`, if configured.
        page: the error or maintenance page that visitors get instead of the app.
        hold: whether and why new requests are queued. Like `replicas`, it changes without a reload.
        is_single: whether the app has at most one replica.
    """

    app: str
    namespace: str
    route: HttpRoute
    strategy: str
    replicas: tuple[Replica, ...]
    tenant: str | None = None
    problem: str = ""
    verifier: ResolvedAuthServer | None = None
    page: DomainPage = _DEFAULT_PAGE
    hold: HoldReason = HoldReason.NONE
    is_single: bool = False

    @cached_property
    def may_queue_requests(self) -> bool:
        return self.app != API and not self.page.maintenance and self.route.hold_timeout_s > 0

    def omit_servers(self) -> RouteTarget:
        """Return a copy without `replicas` and `hold`, the fields that change without a reload."""
        return replace(self, replicas=(), hold=HoldReason.NONE) if self.replicas or self.hold else self

    @cached_property
    def name(self) -> str:
        """The target's name in the proxy's configuration, metrics and log.

        `parse_app_from_target_name` extracts the app from it.
        """
        if self.app == API:
            return "api"
        key = hashlib.blake2s(repr(self.route.key).encode(), digest_size=4).hexdigest()
        name = f"{self.namespace}:{strip_namespace(self.app)}:{key}"
        return f"{name}:{PLAIN_HTTP_SUFFIX}" if self.route.tls == OFF else name


def list_targets_changing_app(before: Collection[str], after: Collection[str]) -> set[str]:
    """Return the target names in `before` whose route belongs to another app of the same namespace in `after`."""

    def drop_app(name: str) -> tuple[str, ...]:
        namespace, *rest = name.split(":")
        return namespace, *rest[1:2]

    routes = {drop_app(name) for name in after if name not in before}
    return {name for name in before if name not in after and drop_app(name) in routes}


def parse_app_from_target_name(target: str) -> tuple[str, str] | None:
    """Extract the namespace and unqualified app name from a target name; None for the proxy's own backends."""
    parts = target.split(":")
    return (parts[0], parts[1]) if len(parts) > 2 else None


def build_api_target(domain: str, *, is_served: bool) -> RouteTarget:
    """Return the target for the dashboard and the API.

    It has the maximum timeout, because streams such as logs may be idle indefinitely.
    """
    return RouteTarget(
        app=API,
        namespace=DEFAULT,
        route=HttpRoute(domain=domain, timeout=f"{MAX_TIMEOUT_S}s"),
        strategy="",
        replicas=(),
        problem="" if is_served else "this node requires client certificates (`tls_client_ca`)",
    )


def build_app_targets(state: State, app: App, before: Sequence[RouteTarget] = ()) -> tuple[RouteTarget, ...]:
    """Return the targets for all routes of `app`. `before` is the previous result."""
    if not app.spec.routes:
        return ()
    service = state.services.get(app.service_name)
    tasks = [task for task in state.list_app_tasks(app.name) if state.takes_traffic(task)]
    weights = (1,) * len(tasks) if service is None else compute_weights(state, service, tasks, 0)
    targets, hold = [], _choose_hold_reason(state, app, before)
    for route in app.spec.routes:
        replicas = []
        for task, weight in zip(tasks, weights, strict=True):
            port = _find_container_port(state.resolve_task_spec(task), app.spec, route)
            backend = None if port is None else make_backend(task, port)
            if backend is not None:
                replicas.append(Replica(backend, weight))
        auth, page = route.forward_auth, app.pages.get(route.domain, _DEFAULT_PAGE)
        targets.append(
            RouteTarget(
                app=app.name,
                namespace=app.spec.namespace,
                route=route,
                strategy=_get_balancing_strategy(service),
                replicas=tuple(replicas),
                verifier=None if auth is None else resolve_auth_server(state, route, auth.server, tasks),
                page=DomainPage(html=page.html, maintenance=True) if is_paused_by_restore(state, app.spec) else page,
                hold=hold,
                is_single=app.spec.max_replicas <= 1 and not app.spec.is_global,
            )
        )
    return tuple(targets)


def _choose_hold_reason(state: State, app: App, before: Sequence[RouteTarget]) -> HoldReason:
    own = assess_availability(state, app)
    needed = [assess_availability(state, each) for each in list_runtime_dependencies(state, app)]
    if own is Availability.SERVING:
        return HoldReason.FOR_DEPENDENCY if Availability.INTERRUPTED in needed else HoldReason.NONE
    # A replica that is still starting may fail without its dependency, too, as when a drain moves both.
    is_recovering = any(
        each.hold in (HoldReason.FOR_DEPENDENCY, HoldReason.FOR_RECOVERY)
        or ((each.replicas or each.hold) and Availability.INTERRUPTED in needed)
        for each in before
    )
    # A new version that fails is assumed to be broken, regardless of its dependencies.
    if is_recovering and not (app.rollout or Availability.DOWN in needed or is_stopped_or_suspended(state, app)):
        return HoldReason.FOR_RECOVERY
    return HoldReason.FOR_REPLICA if own is Availability.INTERRUPTED else HoldReason.NONE


def _make_placeholder_targets(app: App) -> tuple[RouteTarget, ...]:
    """Return placeholder targets that serve no requests, so that other routes do not receive the requests of `app`."""
    return tuple(
        RouteTarget(
            app=app.name, namespace=app.spec.namespace, route=route, strategy="", replicas=(), problem=UNEXPECTED
        )
        for route in app.spec.routes
    )


def _find_container_port(spec: AppSpec, newest: AppSpec, route: HttpRoute) -> int | None:
    """Return the container port that serves `route` on replicas that run `spec`.

    `spec` may be older than the route, and may number its ports differently.
    """
    if route.redirect is not None:
        return None
    if spec.routes is not newest.routes and route.key in spec.route_keys:
        # Each version listens on the port from its own route, both before and after the deployment is promoted.
        own = next(each for each in spec.routes if each.key == route.key)
        if own.redirect is None:
            return spec.find_route_port(own)
    if isinstance(route.port, str) and route.port in spec.tcp_port_names:
        return spec.tcp_port_names[route.port]
    if route.port is None and (first := spec.first_tcp_port) is not None:
        others = (port for port in spec.ports if port.protocol == "tcp" and port.container_port != first)
        if spec.ports is newest.ports or next(others, None) is None:
            return first
    return newest.find_route_port(route)


def _get_balancing_strategy(service: Service | None) -> str:
    return Strategy.ROUND_ROBIN if service is None else service.load_balancing_strategy


def _affects_auth_servers(targets: Iterable[RouteTarget], apps: Set[str]) -> bool:
    """Return whether a change to the replicas of `apps` may affect a forward authentication server of `targets`."""
    verifiers = (target.verifier for target in targets if target.verifier is not None)
    return bool(apps) and any(each.problem or not each.apps.isdisjoint(apps) for each in verifiers)


def differ_in_servers_only(before: Sequence[RouteTarget], after: Sequence[RouteTarget]) -> bool:
    """Return whether two versions of an app's targets produce the same configuration, apart from servers."""
    # The access rules for stripped paths depend on the replicas' ports.
    if any(each.route.stripped_prefix for each in after) and any(each.route.is_guarded for each in after):
        return False
    return [each.omit_servers() for each in before] == [each.omit_servers() for each in after]


class TargetChanges(Struct, frozen=True):
    """A set of changes to the route targets.

    `targets` lists those that differ only in their replicas. Any other change sets `needs_full_update`.
    """

    targets: list[RouteTarget]
    needs_full_update: bool

    @property
    def is_empty(self) -> bool:
        return not (self.targets or self.needs_full_update)


class TargetTable:
    """All route targets, indexed by app and updated incrementally."""

    def __init__(self) -> None:
        self._state = State()
        self._by_app: dict[str, tuple[RouteTarget, ...]] = {}
        self._verified: set[str] = set()
        """The apps with a route that uses forward authentication."""
        self._holding: set[str] = set()
        self._apps = PersistentErrorBoundary("app")

    @property
    def targets(self) -> tuple[RouteTarget, ...]:
        return tuple(target for app in sorted(self._by_app) for target in self._by_app[app])

    def find_affected_apps(self, state: State, touched_apps: Iterable[str]) -> set[str]:
        """Return the apps to pass to `update`: `touched_apps`, plus apps that are affected indirectly.

        `touched_apps` are the apps that were written to since the last call.
        """
        before, self._state = self._state, state
        apps = {*touched_apps, *self._apps.failed}
        if have_serving_nodes_changed(before, state):
            apps |= self._by_app.keys()
        # Strategy and weights follow from an app's service and deployment.
        services = state.services.diff(before.services)
        served = (name for service in services for name in state.apps_by_service.get(service, ()))
        apps.update(filter(self._by_app.__contains__, (*served, *list_apps_with_changed_deploys(before, state))))
        for group in filter(None, map(state.volume_groups.get, state.volume_groups.diff(before.volume_groups))):
            apps.update(task.app for task in list_group_tasks(state, group))
        for app in [app for name in apps if (app := state.apps.get(name) or before.apps.get(name))]:
            apps.update(each.name for each in list_runtime_dependents(state, app) if each.spec.routes)
        # A hold may also end because of a migration, a tenant or a node.
        apps |= self._holding
        tables = ("apps", "services", "network_policies", "tenants")
        if any(getattr(before, table) is not getattr(state, table) for table in tables):
            return apps | self._verified
        return apps | {name for name in self._verified if _affects_auth_servers(self._by_app[name], apps)}

    def update(self, state: State, apps: Iterable[str]) -> TargetChanges:
        """Recompute the targets of `apps`, and return the changes."""
        changed, needs_full_update = list[RouteTarget](), False
        for name in apps:
            app = state.apps.get(name)
            targets: tuple[RouteTarget, ...] = ()
            # If computing an app's targets fails, the app keeps the closed placeholders.
            with self._apps.guard(name):
                if app is not None:
                    targets = _make_placeholder_targets(app)
                    targets = build_app_targets(state, app, self._by_app.get(name, ()))
            if targets == self._by_app.get(name, ()):
                continue
            if differ_in_servers_only(self._by_app.get(name, ()), targets):
                changed += targets
            else:
                needs_full_update = True
            self._holding.discard(name)
            if any(target.hold for target in targets):
                self._holding.add(name)
            self._verified.discard(name)
            if any(target.verifier is not None for target in targets):
                self._verified.add(name)
            if targets:
                self._by_app[name] = targets
            else:
                del self._by_app[name]
        return TargetChanges(changed, needs_full_update)
