"""Compute a service's frontends (the ports that clients connect to) and the container port behind each.

The layout depends only on specs, so it stays valid when replicas change. Many ports that lead to the same replicas,
such as a range, are merged into one `PortGroup`, so that all later work is done once per group instead of once per
port. This module does no I/O.
"""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from consensus.cooperative_steps import Steps, split_work
from consensus.model.app import App
from consensus.model.app_spec import AppSpec, Port
from consensus.model.published_port import ALL_IPV4, PublishedPort, check_host_address
from consensus.model.service import Service, ServicePort
from runtime.network.frontends import Frontend, PortGroup, SinglePort, VirtualAddressPort
from runtime.supervision.error_boundary import report_error

MIN_GROUP_PORTS = 32
"""The minimum size of a port group. Fewer ports remain single frontends, each balanced separately."""

Variant = tuple[App, AppSpec]
"""An app paired with the spec of one of its revisions. Revisions with the same ports share one such pair."""
_Key = tuple[bool, str, str, int]
"""The key of a frontend port: whether it is virtual, its address, its protocol and its number."""
_PortOffsets = tuple[int | None, ...]
"""For each app spec (`Variant`), the offset from the frontend's port to the container port.

An offset is None if replicas with that spec do not serve the port.
"""


class PublishOptions(Struct, frozen=True):
    """Options for how the nodes publish a port.

    Attributes:
        is_local: whether each node forwards the port only to its own replicas, as in `host` mode.
        is_ipv4_only: whether the port stays closed for IPv6, although it is published on all addresses.
    """

    is_local: bool = False
    is_ipv4_only: bool = False


_Destination = tuple[_PortOffsets, ServicePort | None, PublishOptions]
"""Where a frontend port forwards to: its container port offsets, external service port and publishing options."""
_DEFAULT_EXPOSURE = PublishOptions()


class FrontendMapping(Struct, frozen=True):
    """A frontend together with the ports that it forwards to.

    Attributes:
        targets: for each app spec (`Variant`), the container port that serves the frontend's first port, or None.
        external: the service port through which the frontend also forwards to external endpoints, if any.
    """

    frontend: Frontend
    targets: tuple[int | None, ...]
    external: ServicePort | None = None
    exposure: PublishOptions = _DEFAULT_EXPOSURE


class _ContainerPortIndex:
    """An index of one app spec's container ports, by the service ports and published ports that forward to them."""

    def __init__(self, app: App, spec: AppSpec) -> None:
        self.app = app
        self._spec = spec
        self._published: dict[PublishedPort, int] = {}
        self._by_host_port: dict[tuple[int, str], int] = {}
        self.in_service: dict[tuple[int, str], int] = {}
        self._named: dict[tuple[str, str], int] = {}

    def build_in_steps(self, service: Service) -> Steps[None]:
        app, spec = self.app, self._spec
        own = app.list_service_ports(service.name, spec)
        for piece in split_work(own):
            for port in piece:
                self.in_service.setdefault((port.effective_service_port, port.protocol), port.container_port)
            yield
        if any(isinstance(port.target, str) for port in service.ports):
            self._named = {(port.name, port.protocol): port.container_port for port in spec.ports if port.name}
        if spec is not app.spec:
            yield from self._index_outdated_ports(app.list_service_ports(service.name, app.spec))

    def _index_outdated_ports(self, present: Sequence[Port]) -> Steps[None]:
        """Index the ports of an outdated revision.

        If a deployment has added a service port, that port forwards to the container port given in the app's current
        spec, provided that this revision exposes it.
        """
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
                    self.in_service.setdefault((port.effective_service_port, port.protocol), port.container_port)
            yield

    def find_for_published_port(self, port: Port, published: PublishedPort) -> int | None:
        """Return this spec's container port for a published port, or None.

        An outdated replica may publish the same host port on another address, or map that host port to a different
        container port for each address.
        """
        if self._spec is self.app.spec:
            return port.container_port
        return self._published.get(published) or self._by_host_port.get((published.host_port, published.protocol))

    def find_for_service_port(self, port: ServicePort) -> int | None:
        """Return this spec's container port for a service port, or None if the spec lacks the named target port."""
        target = port.target
        return target if isinstance(target, int) else self._named.get((target, port.protocol))


def compute_port_layout(service: Service, variants: Sequence[Variant]) -> Steps[list[FrontendMapping]]:
    """Return all frontends of `service`. `variants` must include each of its apps with that app's current spec.

    A port published by an app forwards to that app's replicas. The virtual address and the ports published by the
    service itself forward to the replicas of all its apps and to its external endpoints.
    """
    targets = [_ContainerPortIndex(*variant) for variant in variants]
    for each in targets:
        yield from each.build_in_steps(service)
    leads: dict[_Key, _Destination] = {}
    for app in (app for app, spec in variants if spec is app.spec):
        for piece in split_work(app.list_service_ports(service.name, app.spec), weight=len(targets)):
            for port in piece:
                _add_app_port(leads, service, app, port, targets)
            yield
    for service_ports in split_work(service.ports, weight=len(targets)):
        for service_port in service_ports:
            _add_service_port(leads, service, service_port, targets)
        yield
    return (yield from _group_similar_ports(leads))


def _add_app_port(
    leads: dict[_Key, _Destination], service: Service, app: App, port: Port, targets: Sequence[_ContainerPortIndex]
) -> None:
    if (published := port.published) is not None and _has_valid_host_address(app, published):
        found = [each.find_for_published_port(port, published) if each.app is app else None for each in targets]
        exposure = PublishOptions(is_local=port.mode == "host", is_ipv4_only=port.host_address == ALL_IPV4)
        lead = _compute_port_offsets(found, published.host_port), None, exposure
        leads[False, published.address, port.protocol, published.host_port] = lead
    number = port.effective_service_port
    key = True, service.virtual_ip, port.protocol, number
    if service.virtual_ip and key not in leads:
        leads[key] = (
            _compute_port_offsets([each.in_service.get((number, port.protocol)) for each in targets], number),
            None,
            _DEFAULT_EXPOSURE,
        )


def _has_valid_host_address(app: App, published: PublishedPort) -> bool:
    """Return whether the port's host address is valid.

    A stored spec may have an address that API validation now rejects. Such a port stays closed, and the error is
    reported.
    """
    try:
        check_host_address(published.address)
    except ValueError as error:
        report_error(f"app {app.name}", error)
        return False
    return True


def _add_service_port(
    leads: dict[_Key, _Destination], service: Service, port: ServicePort, targets: Sequence[_ContainerPortIndex]
) -> None:
    found = [each.find_for_service_port(port) for each in targets]
    external = port if service.endpoints else None
    if port.host_port is not None:
        exposure = PublishOptions(is_local=port.mode == "host")
        leads[False, "", port.protocol, port.host_port] = (
            _compute_port_offsets(found, port.host_port),
            external,
            exposure,
        )
    if service.virtual_ip:
        leads[True, service.virtual_ip, port.protocol, port.port] = (
            _compute_port_offsets(found, port.port),
            external,
            _DEFAULT_EXPOSURE,
        )


def _compute_port_offsets(container_ports: Sequence[int | None], number: int) -> _PortOffsets:
    return tuple([None if port is None else port - number for port in container_ports])


def _group_similar_ports(leads: dict[_Key, _Destination]) -> Steps[list[FrontendMapping]]:
    alike: dict[tuple[bool, str, str, _Destination], list[int]] = {}
    for piece in split_work(leads.items()):
        for (is_virtual, address, protocol, number), lead in piece:
            alike.setdefault((is_virtual, address, protocol, lead), []).append(number)
        yield
    layout: list[FrontendMapping] = []
    for laid_out in split_work(port for key, numbers in alike.items() for port in _make_frontends(*key, numbers)):
        layout += laid_out
        yield
    return layout


def _make_frontends(
    is_virtual: bool, address: str, protocol: str, lead: _Destination, numbers: list[int]
) -> Iterator[FrontendMapping]:
    shifts, external, exposure = lead
    is_group = len(numbers) >= MIN_GROUP_PORTS
    for number in [min(numbers)] if is_group else numbers:
        first: SinglePort = (
            VirtualAddressPort(address, number, protocol) if is_virtual else PublishedPort(number, protocol, address)
        )
        targets = tuple(None if shift is None else number + shift for shift in shifts)
        yield FrontendMapping(PortGroup(first, frozenset(numbers)) if is_group else first, targets, external, exposure)
