"""The routes of all services, updated incrementally as the State changes. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from consensus.steps import Steps, run_steps, split_work
from consensus.store.state import State
from runtime.network.routes import Frontend, Route, ServiceRouter, restrict_to_node
from runtime.supervision.containment import Units

_INPUT_TABLES = (
    "tasks",
    "apps",
    "services",
    "nodes",
    "deployments",
    "network_policies",
    "tenants",
    "cluster",
    "addresses",
)


def affects_routes(before: State, after: State) -> bool:
    """Whether routes or packet rules may differ. Most commits (load reports, sessions) touch none of their inputs."""
    return any(getattr(before, table) is not getattr(after, table) for table in _INPUT_TABLES)


class RouteTable:
    """Maps each frontend to its route in `routes`, as the node `node_id` serves it."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self.routes: dict[Frontend, Route] = {}
        self._state = State()
        self._by_service: dict[str, dict[Frontend, Route]] = {}
        self._routers: dict[str, ServiceRouter] = {}
        self._services = Units("service")

    def update(self, state: State, touched_apps: Iterable[str]) -> set[Frontend]:
        """Take all steps of `update_in_steps` at once."""
        return run_steps(self.update_in_steps(state, touched_apps))

    def update_in_steps(self, state: State, touched_apps: Iterable[str]) -> Steps[set[Frontend]]:
        """Recompute the services that may have changed and return the frontends that were added, removed or changed.

        `touched_apps` are the apps written to since the last call.
        """
        before, self._state = self._state, state
        changed: set[Frontend] = set()
        for name in list_affected_services(before, state, touched_apps) | self._services.failed:
            changed |= yield from self._recompute(name)
            yield
        return changed

    def _recompute(self, name: str) -> Steps[set[Frontend]]:
        service = self._state.services.get(name)
        old = self._by_service.pop(name, {})
        router = self._routers.pop(name, None) or ServiceRouter()
        new: dict[Frontend, Route] = {}
        # A service whose routes cannot be made has none.
        with self._services.guard(name):
            if service is not None:
                new = yield from router.route(self._state, service)
        if new:
            self._by_service[name], self._routers[name] = new, router
        changed: set[Frontend] = set()
        for piece in split_work(chain(new, (frontend for frontend in old if frontend not in new))):
            for frontend in piece:
                if old.get(frontend) == new.get(frontend):
                    continue
                changed.add(frontend)
                if frontend in new:
                    self.routes[frontend] = restrict_to_node(new[frontend], self._node_id)
                elif frontend in self.routes and self.routes[frontend].service == name:
                    # Otherwise another service has taken the frontend over.
                    del self.routes[frontend]
            yield
        return changed


def list_affected_services(before: State, state: State, touched_apps: Iterable[str]) -> set[str]:
    """The names of the services whose routes may differ. `touched_apps` are the apps written to since `before`."""
    if _nodes_holding_tasks(before) != _nodes_holding_tasks(state) or _get_basis(before) != _get_basis(state):
        return {*before.services, *state.services}
    names: set[str] = set()
    if state.services is not before.services:
        names |= {name for name, service in state.services.items() if before.services.get(name) is not service}
        names |= {name for name in before.services if name not in state.services}
    apps = set(touched_apps)
    if state.deployments is not before.deployments:
        # A deployment's current step decides how requests are split between revisions.
        apps |= {d.app for key, d in state.deployments.items() if before.deployments.get(key) is not d}
    for app in apps:
        names.update(*(known.service_names for s in (before, state) if (known := s.apps.get(app)) is not None))
    return names


def _get_basis(state: State) -> tuple[int, tuple[str, ...]]:
    """The feature level and the ranges of the overlay, on which all routes depend."""
    return state.feature_level, () if state.cluster is None else state.cluster.network.ranges


def _nodes_holding_tasks(state: State) -> set[str]:
    return {node.id for node in state.nodes.values() if node.holds_tasks}
