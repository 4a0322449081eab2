"""Loopback addresses for tests that need several "machines" with the same ports on one machine (Linux: all
of 127.0.0.0/8 is local)."""

import random
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

_TRIES = 50


def free_addresses(count: int, ports: Sequence[int] = (4483, 7946)) -> list[str]:
    """Return `count` consecutive addresses 127.a.b.1, 127.a.b.2, … whose `ports` are free for TCP and UDP.

    The block is random, so that concurrent test runs do not collide. Raises OSError if none is free.
    """
    for _ in range(_TRIES):
        block = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}"
        addresses = [f"{block}.{last}" for last in range(1, count + 1)]
        if all(is_free(address, port) for address in addresses for port in ports):
            return addresses
    raise OSError(f"no block of {count} loopback addresses with the ports {list(ports)} free")


def is_free(address: str, port: int) -> bool:
    """Whether `address`:`port` can be bound for both TCP and UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            if kind == socket.SOCK_STREAM:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError:
                return False
    return True


def free_port(address: str = "0.0.0.0") -> int:
    """Return a port that is free at `address` for TCP and UDP, for a program that opens it later.

    It is below the ports that the kernel gives to connections and to servers without a port of their own, so none of
    these takes it meanwhile. Raises OSError if none is free.
    """
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    for _ in range(_TRIES):
        port = random.randrange(first // 2, first)
        if is_free(address, port):
            return port
    raise OSError(f"no port of {address} below {first} is free")


@contextmanager
def refusing_server() -> Iterator[str]:
    """HOST:PORT of a socket that refuses all connections, so that no other program can have the port meanwhile."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"
