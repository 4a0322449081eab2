"""The routes that this node answers, with the replicas behind them. Pure."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Collection, Iterable, Sequence, Set
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.domain_page import DomainPage
from consensus.model.http_route import LONGEST_TIMEOUT_S, OFF, HttpRoute
from consensus.model.namespace import DEFAULT, short
from consensus.model.service import Service, Strategy
from consensus.queries.interruptions import (
    Availability,
    assess_availability,
    is_switched_off,
    list_dependencies,
    list_dependents,
)
from consensus.queries.restores import is_closed
from consensus.queries.volume_groups import list_group_tasks
from consensus.store.state import State
from runtime.network.route_table import has_other_holders, list_deployed_apps
from runtime.network.routes import Backend, backend_of
from runtime.network.weights import weights_of
from runtime.proxy.auth_servers import Verifier, find_verifier
from runtime.supervision.containment import Units

API = ""
"""The `app` of the target that leads to this node's API."""
UNEXPECTED = "an unexpected error; see the node's log"
PLAIN = "plain"
"""The last part of the names of backends whose domains have no certificate."""
_DEFAULT_PAGE = DomainPage()


class Hold(enum.IntEnum):
    """Why new requests wait."""

    NONE = 0
    FOR_DEPENDENCY = 1
    FOR_REPLICA = 2
    FOR_RECOVERY = 3
    """The replicas have failed while a dependency was interrupted, and need a moment after its return."""


class Replica(Struct, frozen=True):
    """A replica that takes requests. With `weight` 0 it has no share of them, except from clients that stick to it."""

    backend: Backend
    weight: int


class RouteTarget(Struct, frozen=True, kw_only=True, dict=True):
    """A route of an app, with the replicas that answer it.

    Attributes:
        app: the app's key in the state, or `API`.
        strategy: how requests are distributed; see `Strategy`.
        tenant: of the namespace, if it has one.
        problem: why the route is left out; "" if it is not.
        verifier: the server of the route's `forward_auth`, if it has that.
        page: what visitors get in place of the app.
        hold: whether new requests wait. Like `replicas`, it changes without a reload.
        is_single: whether the app has at most one replica.
    """

    app: str
    namespace: str
    route: HttpRoute
    strategy: str
    replicas: tuple[Replica, ...]
    tenant: str | None = None
    problem: str = ""
    verifier: Verifier | None = None
    page: DomainPage = _DEFAULT_PAGE
    hold: Hold = Hold.NONE
    is_single: bool = False

    @cached_property
    def may_hold(self) -> bool:
        return self.app != API and not self.page.maintenance and self.route.hold_timeout_s > 0

    def omit_servers(self) -> RouteTarget:
        """Return the target without what changes while the proxy runs."""
        return replace(self, replicas=(), hold=Hold.NONE) if self.replicas or self.hold else self

    @cached_property
    def name(self) -> str:
        """Names the target in the proxy's configuration, figures and log; `app_of` returns the app in it."""
        if self.app == API:
            return "api"
        key = hashlib.blake2s(repr(self.route.key).encode(), digest_size=4).hexdigest()
        name = f"{self.namespace}:{short(self.app)}:{key}"
        return f"{name}:{PLAIN}" if self.route.tls == OFF else name


def list_handed_over(before: Collection[str], after: Collection[str]) -> set[str]:
    """Return those of the targets `before` whose route another app of their namespace has in `after`. All are names."""

    def drop_app(name: str) -> tuple[str, ...]:
        namespace, *rest = name.split(":")
        return namespace, *rest[1:2]

    routes = {drop_app(name) for name in after if name not in before}
    return {name for name in before if name not in after and drop_app(name) in routes}


def app_of(target: str) -> tuple[str, str] | None:
    """Namespace and bare name of the app in the name of a target; None for the proxy's own answers."""
    parts = target.split(":")
    return (parts[0], parts[1]) if len(parts) > 2 else None


def api_target(domain: str, *, is_served: bool) -> RouteTarget:
    """Return the target of the dashboard and the API. Streams such as logs may be silent for any time."""
    return RouteTarget(
        app=API,
        namespace=DEFAULT,
        route=HttpRoute(domain=domain, timeout=f"{LONGEST_TIMEOUT_S}s"),
        strategy="",
        replicas=(),
        problem="" if is_served else "this node requires client certificates (`tls_client_ca`)",
    )


def app_targets(state: State, app: App, before: Sequence[RouteTarget] = ()) -> tuple[RouteTarget, ...]:
    """The targets of all routes of `app`. `before` is the last result."""
    if not app.spec.routes:
        return ()
    service = state.services.get(app.service_name)
    tasks = [task for task in state.list_app_tasks(app.name) if state.takes_traffic(task)]
    weights = (1,) * len(tasks) if service is None else weights_of(state, service, tasks, 0)
    targets, hold = [], _choose_hold(state, app, before)
    for route in app.spec.routes:
        replicas = []
        for task, weight in zip(tasks, weights, strict=True):
            port = _port(state.resolve_spec(task), app.spec, route)
            backend = None if port is None else backend_of(task, port)
            if backend is not None:
                replicas.append(Replica(backend, weight))
        auth, page = route.forward_auth, app.pages.get(route.domain, _DEFAULT_PAGE)
        targets.append(
            RouteTarget(
                app=app.name,
                namespace=app.spec.namespace,
                route=route,
                strategy=_strategy(service),
                replicas=tuple(replicas),
                verifier=None if auth is None else find_verifier(state, route, auth.server, tasks),
                page=DomainPage(html=page.html, maintenance=True) if is_closed(state, app.spec) else page,
                hold=hold,
                is_single=app.spec.most_replicas <= 1 and not app.spec.is_global,
            )
        )
    return tuple(targets)


def _choose_hold(state: State, app: App, before: Sequence[RouteTarget]) -> Hold:
    own = assess_availability(state, app)
    needed = [assess_availability(state, each) for each in list_dependencies(state, app)]
    if own is Availability.SERVING:
        return Hold.FOR_DEPENDENCY if Availability.INTERRUPTED in needed else Hold.NONE
    # A replica that is still starting may fail without its dependency, too, as when a drain moves both.
    is_recovering = any(
        each.hold in (Hold.FOR_DEPENDENCY, Hold.FOR_RECOVERY)
        or ((each.replicas or each.hold) and Availability.INTERRUPTED in needed)
        for each in before
    )
    # A new version that fails is broken by itself.
    if is_recovering and not (app.rollout or Availability.DOWN in needed or is_switched_off(state, app)):
        return Hold.FOR_RECOVERY
    return Hold.FOR_REPLICA if own is Availability.INTERRUPTED else Hold.NONE


def _closed_targets(app: App) -> tuple[RouteTarget, ...]:
    """Targets that keep other routes from getting the requests of `app`."""
    return tuple(
        RouteTarget(
            app=app.name, namespace=app.spec.namespace, route=route, strategy="", replicas=(), problem=UNEXPECTED
        )
        for route in app.spec.routes
    )


def _port(spec: AppSpec, newest: AppSpec, route: HttpRoute) -> int | None:
    """The container port of replicas with `spec`, which may be older than the route and number its ports otherwise."""
    if route.redirect is not None:
        return None
    if spec.routes is not newest.routes and route.key in spec.route_keys:
        # Each version listens where its own route says, also before and after the deployment's promotion.
        own = next(each for each in spec.routes if each.key == route.key)
        if own.redirect is None:
            return spec.port_of(own)
    if isinstance(route.port, str) and route.port in spec.tcp_port_names:
        return spec.tcp_port_names[route.port]
    if route.port is None and (first := spec.first_tcp_port) is not None:
        others = (port for port in spec.ports if port.protocol == "tcp" and port.container_port != first)
        if spec.ports is newest.ports or next(others, None) is None:
            return first
    return newest.port_of(route)


def _strategy(service: Service | None) -> str:
    return Strategy.ROUND_ROBIN if service is None else service.load_balancing_strategy


def _asks_any(targets: Iterable[RouteTarget], apps: Set[str]) -> bool:
    """Whether a verifier of `targets` may have changed with the replicas of `apps`."""
    verifiers = (target.verifier for target in targets if target.verifier is not None)
    return bool(apps) and any(each.problem or not each.apps.isdisjoint(apps) for each in verifiers)


def differ_in_servers_only(before: Sequence[RouteTarget], after: Sequence[RouteTarget]) -> bool:
    """Whether the configuration of one app's targets stays the same, apart from its servers."""
    # The guards of stripped paths depend on the ports of replicas.
    if any(each.route.stripped for each in after) and any(each.route.is_guarded for each in after):
        return False
    return [each.omit_servers() for each in before] == [each.omit_servers() for each in after]


class TargetChanges(Struct, frozen=True):
    """What has changed. `targets` differ only in their replicas; anything else needs a full update of the proxy."""

    targets: list[RouteTarget]
    needs_full_update: bool

    @property
    def is_empty(self) -> bool:
        return not (self.targets or self.needs_full_update)


class TargetTable:
    """All targets, by app."""

    def __init__(self) -> None:
        self._state = State()
        self._by_app: dict[str, tuple[RouteTarget, ...]] = {}
        self._verified: set[str] = set()
        """The apps with a target that has a verifier."""
        self._holding: set[str] = set()
        self._apps = Units("app")

    @property
    def targets(self) -> tuple[RouteTarget, ...]:
        return tuple(target for app in sorted(self._by_app) for target in self._by_app[app])

    def affected(self, state: State, touched_apps: Iterable[str]) -> set[str]:
        """The apps to `update`: `touched_apps`, those written to since the last call, and some others."""
        before, self._state = self._state, state
        apps = {*touched_apps, *self._apps.failed}
        if has_other_holders(before, state):
            apps |= self._by_app.keys()
        # Strategy and weights follow from an app's service and deployment.
        services = state.services.diff(before.services)
        served = (name for service in services for name in state.apps_by_service.get(service, ()))
        apps.update(filter(self._by_app.__contains__, (*served, *list_deployed_apps(before, state))))
        for group in filter(None, map(state.volume_groups.get, state.volume_groups.diff(before.volume_groups))):
            apps.update(task.app for task in list_group_tasks(state, group))
        for app in [app for name in apps if (app := state.apps.get(name) or before.apps.get(name))]:
            apps.update(each.name for each in list_dependents(state, app) if each.spec.routes)
        # A hold may also end because of a migration, a tenant or a node.
        apps |= self._holding
        tables = ("apps", "services", "network_policies", "tenants")
        if any(getattr(before, table) is not getattr(state, table) for table in tables):
            return apps | self._verified
        return apps | {name for name in self._verified if _asks_any(self._by_app[name], apps)}

    def update(self, state: State, apps: Iterable[str]) -> TargetChanges:
        """Make the targets of `apps` anew, and return what differs."""
        changed, needs_full_update = list[RouteTarget](), False
        for name in apps:
            app = state.apps.get(name)
            targets: tuple[RouteTarget, ...] = ()
            # An app whose targets cannot be made keeps the closed ones.
            with self._apps.guard(name):
                if app is not None:
                    targets = _closed_targets(app)
                    targets = app_targets(state, app, self._by_app.get(name, ()))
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
