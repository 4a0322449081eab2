"""What clients connect to: published ports, ports of virtual addresses, and groups of either. Pure."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.published_port import PublishedPort

ALL_IPV6 = "::"
"""The address of the second socket of a port that is published at all addresses. No route has a frontend with it."""


class ServiceAddress(Struct, frozen=True, order=True):
    """One port of a service's virtual IP address."""

    virtual_ip: str
    port: int
    protocol: str

    def __str__(self) -> str:
        return f"{self.virtual_ip}:{self.port}/{self.protocol}"


SinglePort = PublishedPort | ServiceAddress
"""A host port of any node, or a virtual address inside the overlay."""


class PortGroup(Struct, frozen=True):
    """Many ports of one address and protocol that lead to the same replicas, such as the range of a TURN server.

    The group's route is the route of `first`, its lowest port. A port that is higher by some number leads to container
    ports that are higher by the same number.
    """

    first: SinglePort
    numbers: frozenset[int]

    @property
    def protocol(self) -> str:
        return self.first.protocol

    def port(self, number: int) -> SinglePort:
        """The port of the group that has `number`."""
        if isinstance(self.first, ServiceAddress):
            return ServiceAddress(self.first.virtual_ip, number, self.protocol)
        return PublishedPort(number, self.protocol, self.first.address)

    def __str__(self) -> str:
        return f"{self.first} and {len(self.numbers) - 1} more"


Frontend = SinglePort | PortGroup


def first_port(frontend: Frontend) -> SinglePort:
    return frontend.first if isinstance(frontend, PortGroup) else frontend


def port_number(port: SinglePort) -> int:
    return port.port if isinstance(port, ServiceAddress) else port.host_port


def port_address(port: SinglePort) -> str:
    """The address that clients connect to; "" for all addresses of a node."""
    return port.virtual_ip if isinstance(port, ServiceAddress) else port.address
