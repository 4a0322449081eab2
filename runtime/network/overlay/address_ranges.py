"""Choose address ranges for the overlay network that do not collide with the machine's own networks.

A range that contains such a network (a LAN, a VPN, a Docker network) would cut the machine off from it, and is
rejected. A network that is wider than the range, such as a VPN's route for 10.0.0.0/8, may have no hosts there. It is
avoided if possible, but a range within it may be configured.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network

from msgspec import Struct

from consensus.model.overlay_network import DEFAULT_RANGE, DEFAULT_SERVICE_RANGE
from runtime.network.overlay.errors import OverlayError

_OTHERS = (
    *(f"10.{number}.0.0/16" for number in (*range(246, 256), *range(243, 0, -1))),
    # The part of 172.16.0.0/12 that Docker does not use for its own networks.
    *("172.16.0.0/17", "172.16.128.0/17"),
)
_CACHED_PAIRS = 4096


class HostNetwork(Struct, frozen=True, order=True):
    """A network that this machine reaches through the interface `link`."""

    subnet: str
    link: str


def choose_ranges(own: Sequence[HostNetwork], overlay_range: str | None, service_range: str | None) -> tuple[str, str]:
    """Return the container and service address ranges for a new cluster, choosing any that is None.

    Raises:
        OverlayError: a given range contains a network of this machine, or no range is free.
    """
    for name, range_ in (("overlay_range", overlay_range), ("service_range", service_range)):
        if range_ is not None and (inside := list_networks_within(own, [range_])):
            raise OverlayError(
                f"{name}: {range_} contains {inside[0].subnet}, a network of this machine ({inside[0].link})"
            )
    containers = overlay_range or _find_free_range("overlay_range", own, (DEFAULT_RANGE, *_OTHERS), service_range)
    return containers, service_range or _find_free_range(
        "service_range", own, (DEFAULT_SERVICE_RANGE, *_OTHERS), containers
    )


def list_networks_within(own: Iterable[HostNetwork], ranges: Sequence[str]) -> tuple[HostNetwork, ...]:
    """Return the machine's networks that lie within any of `ranges`."""
    return tuple(sorted(each for each in own if any(_is_within(each.subnet, range_) for range_ in ranges)))


@lru_cache(_CACHED_PAIRS)
def _is_within(subnet: str, range_: str) -> bool:
    """Return whether `subnet` lies within `range_`.

    This is cached because every update of the packet rules asks again, and parsing would be half of the compiler's
    work.
    """
    return IPv4Network(subnet).subnet_of(IPv4Network(range_))


def find_overlapping_network(subnet: str, own: Iterable[HostNetwork]) -> HostNetwork | None:
    """Return the first of the machine's networks that overlaps `subnet`, or None."""
    return next((each for each in own if IPv4Network(each.subnet).overlaps(IPv4Network(subnet))), None)


def _find_free_range(name: str, own: Sequence[HostNetwork], candidates: Iterable[str], taken: str | None) -> str:
    for candidate in _exclude_overlapping(candidates, taken):
        if find_overlapping_network(candidate, own) is None:
            return candidate
    raise OverlayError(f"{name}: this machine's networks overlap with all default ranges; set a range that is free")


def _exclude_overlapping(candidates: Iterable[str], taken: str | None) -> Iterator[str]:
    for candidate in candidates:
        if taken is None or not IPv4Network(candidate).overlaps(IPv4Network(taken)):
            yield candidate
