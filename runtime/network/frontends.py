"""The types of load balancer frontends, which are the endpoints that clients connect to.

A frontend is a published host port, a port of a service's virtual IP address, or a group of either.
"""

from msgspec import Struct

from consensus.model.published_port import PublishedPort

ALL_IPV6 = "::"
"""The bind address of the extra IPv6 socket of a port that is published on all addresses.

No route has a frontend with this address.
"""


class VirtualAddressPort(Struct, frozen=True, order=True):
    """One port of a service's virtual IP address."""

    virtual_ip: str
    port: int
    protocol: str

    def __str__(self) -> str:
        return f"{self.virtual_ip}:{self.port}/{self.protocol}"


SinglePort = PublishedPort | VirtualAddressPort
"""A port published on every node, or a port of a virtual IP address inside the overlay network."""


class PortGroup(Struct, frozen=True):
    """A large set of ports with one address and protocol that lead to the same replicas, such as a TURN server's.

    The group uses the route of `first`, its lowest port. A port at some offset from `first` maps to container ports at
    the same offset.
    """

    first: SinglePort
    numbers: frozenset[int]

    @property
    def protocol(self) -> str:
        return self.first.protocol

    def port(self, number: int) -> SinglePort:
        """Return the group's single port with this number."""
        if isinstance(self.first, VirtualAddressPort):
            return VirtualAddressPort(self.first.virtual_ip, number, self.protocol)
        return PublishedPort(number, self.protocol, self.first.address)

    def __str__(self) -> str:
        return f"{self.first} and {len(self.numbers) - 1} more"


Frontend = SinglePort | PortGroup


def first_port(frontend: Frontend) -> SinglePort:
    return frontend.first if isinstance(frontend, PortGroup) else frontend


def port_number(port: SinglePort) -> int:
    return port.port if isinstance(port, VirtualAddressPort) else port.host_port


def port_address(port: SinglePort) -> str:
    """Return the address that clients connect to, or "" for all of a node's addresses."""
    return port.virtual_ip if isinstance(port, VirtualAddressPort) else port.address
