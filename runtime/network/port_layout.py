"""Finds the frontends of a service, and the container port that serves each one. Pure.

The layout depends on specs alone, so it outlasts changes of replicas. Many ports that lead to the same replicas, such
as a range, become one `PortGroup`: all later work is then done once for the group, not once for each port.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct

from consensus.model.app import App
from consensus.model.app_spec import AppSpec, Port
from consensus.model.published_port import ALL_IPV4, PublishedPort, check_host_address
from consensus.model.service import Service, ServicePort
from consensus.steps import Steps, split_work
from runtime.network.frontends import Frontend, PortGroup, ServiceAddress, SinglePort
from runtime.supervision.containment import contain

MIN_GROUP_PORTS = 32
"""Fewer ports stay single frontends, each of which has its own round of backends."""

Variant = tuple[App, AppSpec]
"""An app with one of the different lists of ports that its revisions have."""
_Key = tuple[bool, str, str, int]
"""Whether a port is virtual, its address, its protocol and its number."""
_Shifts = tuple[int | None, ...]
"""For each variant, the container port minus the port of the frontend; None if the variant does not serve it."""


class Exposure(Struct, frozen=True):
    """How the nodes publish a port.

    Attributes:
        is_local: whether each node leads it only to its own replicas, as the mode `host` asks.
        is_ipv4_only: whether it stays closed for IPv6, although it is published at all addresses.
    """

    is_local: bool = False
    is_ipv4_only: bool = False


_Lead = tuple[_Shifts, ServicePort | None, Exposure]
"""Where a port leads; see `LaidOutPort`."""
_USUAL = Exposure()


class LaidOutPort(Struct, frozen=True):
    """A frontend and where it leads.

    Attributes:
        targets: for each variant, the container port that serves the frontend's first port, or None.
        external: the port of the service by which the frontend also leads to external endpoints.
    """

    frontend: Frontend
    targets: tuple[int | None, ...]
    external: ServicePort | None = None
    exposure: Exposure = _USUAL


class _Targets:
    """The container ports of one variant, by the ports that lead to them."""

    def __init__(self, app: App, spec: AppSpec) -> None:
        self.app = app
        self._spec = spec
        self._published: dict[PublishedPort, int] = {}
        self._by_host_port: dict[tuple[int, str], int] = {}
        self.in_service: dict[tuple[int, str], int] = {}
        self._named: dict[tuple[str, str], int] = {}

    def read(self, service: Service) -> Steps[None]:
        app, spec = self.app, self._spec
        own = app.ports_in(service.name, spec)
        for piece in split_work(own):
            for port in piece:
                self.in_service.setdefault((port.number_in_service, port.protocol), port.container_port)
            yield
        if any(isinstance(port.target, str) for port in service.ports):
            self._named = {(port.name, port.protocol): port.container_port for port in spec.ports if port.name}
        if spec is not app.spec:
            yield from self._read_outdated(app.ports_in(service.name, app.spec))

    def _read_outdated(self, present: Sequence[Port]) -> Steps[None]:
        """A deployment may add a port of the service. It then leads where the app's present spec says."""
        exposed: set[tuple[int, str]] = set()
        for piece in split_work(self._spec.ports):
            for port in piece:
                exposed.add((port.container_port, port.protocol))
                if (published := port.published) is not None:
                    self._published.setdefault(published, port.container_port)
                    self._by_host_port.setdefault((published.host_port, port.protocol), port.container_port)
            yield
        for piece in split_work(present):
            for port in piece:
                if (port.container_port, port.protocol) in exposed:
                    self.in_service.setdefault((port.number_in_service, port.protocol), port.container_port)
            yield

    def find_published(self, port: Port, published: PublishedPort) -> int | None:
        """An outdated replica may publish the port at another address, or with another address from another port."""
        if self._spec is self.app.spec:
            return port.container_port
        return self._published.get(published) or self._by_host_port.get((published.host_port, published.protocol))

    def find_target(self, port: ServicePort) -> int | None:
        """A port of the service may name a port that not all apps have."""
        target = port.target
        return target if isinstance(target, int) else self._named.get((target, port.protocol))


def lay_out(service: Service, variants: Sequence[Variant]) -> Steps[list[LaidOutPort]]:
    """All frontends of `service`. `variants` must include each of its apps with that app's present spec.

    A port published by an app leads to the replicas of that app. The virtual address and the ports published by the
    service itself lead to the replicas of all its apps and to its external endpoints.
    """
    targets = [_Targets(*variant) for variant in variants]
    for each in targets:
        yield from each.read(service)
    leads: dict[_Key, _Lead] = {}
    for app in (app for app, spec in variants if spec is app.spec):
        for piece in split_work(app.ports_in(service.name, app.spec), weight=len(targets)):
            for port in piece:
                _add_app_port(leads, service, app, port, targets)
            yield
    for service_ports in split_work(service.ports, weight=len(targets)):
        for service_port in service_ports:
            _add_service_port(leads, service, service_port, targets)
        yield
    return (yield from _group(leads))


def _add_app_port(
    leads: dict[_Key, _Lead], service: Service, app: App, port: Port, targets: Sequence[_Targets]
) -> None:
    if (published := port.published) is not None and _may_open(app, published):
        found = [each.find_published(port, published) if each.app is app else None for each in targets]
        exposure = Exposure(is_local=port.mode == "host", is_ipv4_only=port.host_address == ALL_IPV4)
        lead = _shifts(found, published.host_port), None, exposure
        leads[False, published.address, port.protocol, published.host_port] = lead
    number = port.number_in_service
    key = True, service.virtual_ip, port.protocol, number
    if service.virtual_ip and key not in leads:
        leads[key] = _shifts([each.in_service.get((number, port.protocol)) for each in targets], number), None, _USUAL


def _may_open(app: App, published: PublishedPort) -> bool:
    """A stored spec may have an address that requests are refused for. Its port stays closed, and that is reported."""
    try:
        check_host_address(published.address)
    except ValueError as error:
        contain(f"app {app.name}", error)
        return False
    return True


def _add_service_port(
    leads: dict[_Key, _Lead], service: Service, port: ServicePort, targets: Sequence[_Targets]
) -> None:
    found = [each.find_target(port) for each in targets]
    external = port if service.endpoints else None
    if port.host_port is not None:
        exposure = Exposure(is_local=port.mode == "host")
        leads[False, "", port.protocol, port.host_port] = _shifts(found, port.host_port), external, exposure
    if service.virtual_ip:
        leads[True, service.virtual_ip, port.protocol, port.port] = _shifts(found, port.port), external, _USUAL


def _shifts(container_ports: Sequence[int | None], number: int) -> _Shifts:
    return tuple([None if port is None else port - number for port in container_ports])


def _group(leads: dict[_Key, _Lead]) -> Steps[list[LaidOutPort]]:
    alike: dict[tuple[bool, str, str, _Lead], list[int]] = {}
    for piece in split_work(leads.items()):
        for (is_virtual, address, protocol, number), lead in piece:
            alike.setdefault((is_virtual, address, protocol, lead), []).append(number)
        yield
    layout: list[LaidOutPort] = []
    for laid_out in split_work(port for key, numbers in alike.items() for port in _frontends(*key, numbers)):
        layout += laid_out
        yield
    return layout


def _frontends(is_virtual: bool, address: str, protocol: str, lead: _Lead, numbers: list[int]) -> Iterator[LaidOutPort]:
    shifts, external, exposure = lead
    is_group = len(numbers) >= MIN_GROUP_PORTS
    for number in [min(numbers)] if is_group else numbers:
        first: SinglePort = (
            ServiceAddress(address, number, protocol) if is_virtual else PublishedPort(number, protocol, address)
        )
        targets = tuple(None if shift is None else number + shift for shift in shifts)
        yield LaidOutPort(PortGroup(first, frozenset(numbers)) if is_group else first, targets, external, exposure)
