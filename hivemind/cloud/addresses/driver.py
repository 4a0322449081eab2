"""The interface to the floating addresses of a provider."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from msgspec import Struct


class ProviderAddress(Struct, frozen=True, kw_only=True):
    """A floating address of the account.

    Attributes:
        id: what the provider's requests name it by.
        area: where it can be routed: a network zone at Hetzner, a region at DigitalOcean.
        host_id: the machine that has it, or at AWS the interface of a gateway or balancer; "" if it is unassigned.
        is_moving: whether the provider is still changing it.
        is_exclusive: whether a machine can have only one address of its IP version.
        network: the addresses that move with it; "" if it moves alone.
    """

    id: str
    address: str
    area: str = ""
    host_id: str = ""
    is_moving: bool = False
    is_exclusive: bool = False
    network: str = ""


class Host(Struct, frozen=True, kw_only=True):
    """A machine of the account, with regard to one floating address.

    Attributes:
        public: its own public addresses and networks, without floating ones.
        private: its private addresses.
        macs: the hardware addresses of its interfaces, in lower case, as far as the provider tells them.
        interface_id: at AWS, its primary interface.
        delivered_to: the private address to which the provider translates the floating one; "" if it does not, and
            a description if it does not tell.
        displaced: the public address that it loses when it gets the floating one.
        obstacle: why it cannot get the address.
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
    """A provider with floating addresses. All methods raise CloudRefusal and CloudAway."""

    async def find_address(self, address: str) -> ProviderAddress:
        """Return the account's address. Raises CloudMissing if it has none like it."""
        ...

    async def list_hosts(self, address: ProviderAddress) -> list[Host]:
        """Return all machines of the account that the provider's endpoint lists."""
        ...

    async def assign_address(self, address: ProviderAddress, host: Host) -> None:
        """Order the move to `host`, wherever the address is. It has ended only when `find_address` says so."""
        ...
