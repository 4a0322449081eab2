"""Floating addresses: IP addresses that one node holds at a time, and that move to another node if it fails."""

import ipaddress
import re
from collections.abc import Iterator

from msgspec import Struct, field

MAX_ROUTER_ID = 255
"""The highest VRRP router id. VRRP distinguishes the addresses on a LAN by a single byte."""
PROVIDER_TYPES = ("aws", "digitalocean", "hetzner")
"""The cloud providers at which the leader can move floating addresses."""
_INTERFACE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}")


class FloatingAddress(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A floating IP address, which serves domains, published ports and the API while any eligible node is up.

    On a LAN, the nodes elect the holder among themselves, so the cluster state does not know the current holder.

    Attributes:
        address: the IP address, in the canonical form of `canonicalize_ip_address`.
        node_selector: the labels that a node needs in order to hold the address.
        interface: the network interface for the address. Defaults to the interface whose subnet contains it.
        provider: the cloud provider that routes the address, or None on a LAN.
        router_id: the address's VRRP router id, which `apply` chooses.
        assigned_to: the node to which the provider was last seen routing the address.
        wanted_at: the node to which the leader is moving the address at the provider.
        announced_at: the node that the last event named as the holder on a LAN. It may no longer hold the address.
        suspended: whether the row was restored from the backup of another cluster, which may still use the address. No
            node holds the address until it is created again.
        created_at_s: the creation time, in Unix seconds.
    """

    address: str
    node_selector: dict[str, str] = field(default_factory=dict)
    interface: str | None = None
    provider: str | None = None
    router_id: int = 0
    assigned_to: str | None = None
    wanted_at: str | None = None
    announced_at: str | None = None
    suspended: bool = False
    labels: dict[str, str] = field(default_factory=dict)
    created_at_s: float = 0.0

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.address

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field, message)."""
        try:
            if (canonical := canonicalize_ip_address(self.address)) != self.address:
                yield "address", f"expected it in the form {canonical}"
        except ValueError as error:
            yield "address", str(error)
        if self.interface is not None and _INTERFACE.fullmatch(self.interface) is None:
            yield "interface", "expected the name of a network interface, such as eth0"


def canonicalize_ip_address(text: str) -> str:
    """Return the canonical form of an IP address. Raises ValueError if a machine cannot use it as its own."""
    expected = "expected an IP address such as 192.168.1.50 or 2001:db8::50"
    if "/" in text or "%" in text:
        raise ValueError(f"{expected}, without a prefix length or a zone")
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise ValueError(f"{expected}, got {text[:60]!r}") from None
    address = getattr(address, "ipv4_mapped", None) or address
    kinds = {
        "a loopback address": address.is_loopback,
        "a multicast address": address.is_multicast,
        "link-local": address.is_link_local,
        "reserved": address.packed[0] == 0 or (address.version == 4 and address.is_reserved),
    }
    for kind, applies in kinds.items():
        if applies:
            raise ValueError(f"{expected}, but {address} is {kind}")
    return str(address)
