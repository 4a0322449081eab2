"""The load balancer's routes for all services, updated incrementally as the cluster state changes.

A route lists the backends of one frontend (a published port or a port of a virtual IP address). This module does no
I/O.
"""

from collections.abc import Iterable
from itertools import chain

from consensus.cooperative_steps import Steps, run_steps_to_completion, split_work
from consensus.store.state import State
from runtime.network.routes import Frontend, Route, ServiceRouter, restrict_host_mode_route
from runtime.supervision.error_boundary import PersistentErrorBoundary

_INPUT_TABLES = (
    "tasks",
    "apps",
    "services",
    "nodes",
    "deployments",
    "network_policies",
    "tenants",
    "clones",
    "cluster",
    "addresses",
)


def select_route_input_tables(state: State) -> dict[str, object]:
    """Return the state tables that routes and nftables rules are derived from, by name."""
    return state.select_fields(*_INPUT_TABLES)


class RouteTable:
    """The route of each frontend as served by the node `node_id`, in `routes`."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self.routes: dict[Frontend, Route] = {}
        self._state = State()
        self._by_service: dict[str, dict[Frontend, Route]] = {}
        self._routers: dict[str, ServiceRouter] = {}
        self._services = PersistentErrorBoundary("service")

    def update(self, state: State, touched_apps: Iterable[str]) -> set[Frontend]:
        """Recompute the routes that may have changed, without yielding. See `update_in_steps`."""
        return run_steps_to_completion(self.update_in_steps(state, touched_apps))

    def update_in_steps(self, state: State, touched_apps: Iterable[str]) -> Steps[set[Frontend]]:
        """Recompute the services that may have changed and return the frontends that were added, removed or changed.

        `touched_apps` are the apps written to since the last call.
        """
        before, self._state = self._state, state
        changed: set[Frontend] = set()
        for name in list_affected_services(before, state, touched_apps) | self._services.failed:
            changed |= yield from self._recompute_service_routes(name)
            yield
        return changed

    def _recompute_service_routes(self, name: str) -> Steps[set[Frontend]]:
        service = self._state.services.get(name)
        old = self._by_service.pop(name, {})
        router = self._routers.pop(name, None) or ServiceRouter()
        new: dict[Frontend, Route] = {}
        # A service whose routes cannot be made has none.
        with self._services.guard(name):
            if service is not None:
                new = yield from router.compute_routes(self._state, service)
        if new:
            self._by_service[name], self._routers[name] = new, router
        changed: set[Frontend] = set()
        for piece in split_work(chain(new, (frontend for frontend in old if frontend not in new))):
            for frontend in piece:
                if old.get(frontend) == new.get(frontend):
                    continue
                changed.add(frontend)
                if frontend in new:
                    self.routes[frontend] = restrict_host_mode_route(new[frontend], self._node_id)
                elif frontend in self.routes and self.routes[frontend].service == name:
                    # Otherwise another service has taken the frontend over.
                    del self.routes[frontend]
            yield
        return changed


def list_affected_services(before: State, state: State, touched_apps: Iterable[str]) -> set[str]:
    """Return the names of services whose routes may have changed. `touched_apps` were written since `before`."""
    if have_serving_nodes_changed(before, state) or _get_global_route_inputs(before) != _get_global_route_inputs(state):
        return {*before.services, *state.services}
    names = set(state.services.diff(before.services))
    for app in {*touched_apps, *list_apps_with_changed_deploys(before, state)}:
        names.update(*(known.service_names for s in (before, state) if (known := s.apps.get(app)) is not None))
    return names


def _get_global_route_inputs(state: State) -> tuple[int, tuple[str, ...]]:
    """Return the feature level and the overlay's address ranges, on which all routes depend."""
    return state.feature_level, () if state.cluster is None else state.cluster.network.ranges


def list_apps_with_changed_deploys(before: State, state: State) -> list[str]:
    """Return the apps whose deployments have changed. A deployment's steps determine how traffic is split."""
    deployments = map(state.deployments.get, state.deployments.diff(before.deployments))
    return [deployment.app for deployment in deployments if deployment is not None]


def have_serving_nodes_changed(before: State, state: State) -> bool:
    """Return whether the set of nodes whose replicas can receive traffic has changed."""
    return any(
        _node_has_live_tasks(before, key) != _node_has_live_tasks(state, key) for key in state.nodes.diff(before.nodes)
    )


def _node_has_live_tasks(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.tasks_count_as_alive
