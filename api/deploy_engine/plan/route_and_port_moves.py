"""Finds the domains and published ports that a deploy moves from one app to another."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec


class RoutesAndPorts(Struct, frozen=True):
    """A set of routes (by key) and published node ports (with their protocols). Supports set operators."""

    routes: frozenset[tuple[str, str, bool]]
    ports: frozenset[tuple[int, str]]

    @classmethod
    def of(cls, *specs: AppSpec | None) -> RoutesAndPorts:
        given = [spec for spec in specs if spec is not None]
        return cls(
            frozenset(key for spec in given for key in spec.route_keys),
            frozenset(key for spec in given for key in spec.published_addresses),
        )

    def __bool__(self) -> bool:
        return bool(self.routes or self.ports)

    def __or__(self, other: RoutesAndPorts) -> RoutesAndPorts:
        return RoutesAndPorts(self.routes | other.routes, self.ports | other.ports)

    def __and__(self, other: RoutesAndPorts) -> RoutesAndPorts:
        return RoutesAndPorts(self.routes & other.routes, self.ports & other.ports)

    def __sub__(self, other: RoutesAndPorts) -> RoutesAndPorts:
        return RoutesAndPorts(self.routes - other.routes, self.ports - other.ports)

    def remove_from(self, spec: AppSpec) -> AppSpec:
        """Return `spec` without these routes and published ports.

        The container ports are kept, so that the app's replicas need not be replaced.
        """
        ports = [
            port.unpublished_copy if (port.host_port, port.protocol) in self.ports else port for port in spec.ports
        ]
        return replace(spec, routes=[route for route in spec.routes if route.key not in self.routes], ports=ports)


def map_moving_routes_and_ports(
    present: Mapping[str, AppSpec], wanted: Mapping[str, AppSpec]
) -> dict[str, RoutesAndPorts]:
    """Return, for each app, the routes and ports that it has now and that move to another app.

    Both arguments are keyed by unqualified app name.
    """
    given_up = {name: RoutesAndPorts.of(spec) - RoutesAndPorts.of(wanted.get(name)) for name, spec in present.items()}
    if not any(given_up.values()):
        return {}
    taken = RoutesAndPorts.of(*wanted.values())
    return {name: moving for name, each in given_up.items() if (moving := each & taken)}
