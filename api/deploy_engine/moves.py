"""The domains and ports that a deploy moves from one app to another. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec


class Entrances(Struct, frozen=True):
    """The keys of routes, and the ports of the nodes with their protocols. They combine as sets do."""

    routes: frozenset[tuple[str, str, bool]]
    ports: frozenset[tuple[int, str]]

    @classmethod
    def of(cls, *specs: AppSpec | None) -> Entrances:
        given = [spec for spec in specs if spec is not None]
        return cls(
            frozenset(key for spec in given for key in spec.route_keys),
            frozenset(key for spec in given for key in spec.published_addresses),
        )

    def __bool__(self) -> bool:
        return bool(self.routes or self.ports)

    def __or__(self, other: Entrances) -> Entrances:
        return Entrances(self.routes | other.routes, self.ports | other.ports)

    def __and__(self, other: Entrances) -> Entrances:
        return Entrances(self.routes & other.routes, self.ports & other.ports)

    def __sub__(self, other: Entrances) -> Entrances:
        return Entrances(self.routes - other.routes, self.ports - other.ports)

    def remove_from(self, spec: AppSpec) -> AppSpec:
        """Return `spec` without these. It keeps the ports of its containers, so its replicas stay valid."""
        ports = [port.unpublished if (port.host_port, port.protocol) in self.ports else port for port in spec.ports]
        return replace(spec, routes=[route for route in spec.routes if route.key not in self.routes], ports=ports)


def list_moving(present: Mapping[str, AppSpec], wanted: Mapping[str, AppSpec]) -> dict[str, Entrances]:
    """Return, by app, what it has now and only another app is to have. Both arguments are by bare name."""
    given_up = {name: Entrances.of(spec) - Entrances.of(wanted.get(name)) for name, spec in present.items()}
    if not any(given_up.values()):
        return {}
    taken = Entrances.of(*wanted.values())
    return {name: moving for name, each in given_up.items() if (moving := each & taken)}
