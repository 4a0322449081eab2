"""Read and parse the machine's resolv.conf(5). Only `read_resolv_conf` does I/O."""

import ipaddress
from collections.abc import Callable
from pathlib import Path

from msgspec import Struct

PATH = Path("/etc/resolv.conf")
_MAX_NDOTS = 15


class ResolvConf(Struct, frozen=True):
    """The settings of a machine's resolver.

    Attributes:
        servers: addresses of resolvers, in the order in which they are asked.
        search: domains in which short names are looked up, without a trailing dot.
        ndots: a name with fewer dots is looked up in the search domains first.
    """

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    ndots: int = 1


def parse_resolv_conf(text: str) -> ResolvConf:
    """Parse resolv.conf as C libraries do: invalid lines are ignored, and the last `search` or `domain` wins."""
    servers: list[str] = []
    search: tuple[str, ...] = ()
    ndots = 1
    for line in text.splitlines():
        match line.split():
            case ["nameserver", address, *_] if _is_address(address):
                servers.append(address)
            case ["search" | "domain", *domains]:
                search = tuple(name for domain in domains if (name := domain.strip(".").lower()))
            case ["options", *options]:
                for option in options:
                    name, _, value = option.partition(":")
                    if name == "ndots" and value.isdecimal():
                        ndots = min(int(value), _MAX_NDOTS)
    return ResolvConf(tuple(servers), search, ndots)


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def read_resolv_conf(is_own: Callable[[str], bool]) -> ResolvConf:
    """Read the machine's resolver configuration, or return an empty one if the file cannot be read.

    Servers for which `is_own` is true are omitted: they are the cluster's own resolvers, so queries forwarded to them
    would loop.
    """
    try:
        conf = parse_resolv_conf(PATH.read_text(errors="replace"))
    except OSError:
        return ResolvConf()
    return ResolvConf(tuple(server for server in conf.servers if not is_own(server)), conf.search, conf.ndots)
