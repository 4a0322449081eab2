"""The interface for looking up and reassigning floating IP addresses at a cloud provider."""

from typing import Protocol, runtime_checkable

from msgspec import Struct


class ProviderAddress(Struct, frozen=True, kw_only=True):
    """A floating IP address, as the provider reports it.

    Attributes:
        id: the provider's identifier for the address.
        area: where it can be routed: a network zone at Hetzner, or a region at DigitalOcean.
        host_id: the machine that holds it, or "" if it is unassigned. On AWS, this may be the interface of a gateway or
            load balancer.
        is_moving: whether a reassignment is still in progress.
        is_exclusive: whether a machine can hold only one floating address of this IP version.
        network: the address range that moves together with it, or "" if it moves alone.
    """

    id: str
    address: str
    area: str = ""
    host_id: str = ""
    is_moving: bool = False
    is_exclusive: bool = False
    network: str = ""


class CandidateHost(Struct, frozen=True, kw_only=True):
    """A machine in the provider account, as a possible holder of one particular floating address.

    Attributes:
        public: its own public addresses and networks, excluding floating addresses.
        private: its private addresses.
        macs: the MAC addresses of its interfaces, in lower case, if the provider reports them.
        interface_id: on AWS, its primary network interface.
        delivered_to: the private address that the provider translates the floating address to. It is "" if there is no
            NAT. If the provider does not report that private address, this is a description of it instead.
        displaced: the public address that it would lose by receiving the floating address.
        obstacle: why it cannot receive the address, or "".
    """

    id: str
    name: str
    is_stopped: bool = False
    public: tuple[str, ...] = ()
    private: tuple[str, ...] = ()
    macs: tuple[str, ...] = ()
    interface_id: str = ""
    delivered_to: str = ""
    displaced: str = ""
    obstacle: str = ""


@runtime_checkable
class AddressDriver(Protocol):
    """The floating address operations of a provider. All methods may raise CloudRefusal or CloudAway."""

    async def find_address(self, address: str) -> ProviderAddress:
        """Look up a floating address. Raises CloudMissing if the account does not own it."""
        ...

    async def list_hosts(self, address: ProviderAddress) -> list[CandidateHost]:
        """Return all machines of the account that the provider's endpoint lists."""
        ...

    async def assign_address(self, address: ProviderAddress, host: CandidateHost) -> None:
        """Request that the address be moved to `host`.

        The move is complete only when `find_address` shows it there.
        """
        ...
