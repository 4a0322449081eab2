"""Send netlink dump requests, which list all kernel objects of one kind (netlink(7), NLM_F_DUMP)."""

import os
import socket
from contextlib import suppress

from runtime.network.netlink_messages import (
    DONE,
    DUMP,
    DUMP_INTERRUPTED,
    ERROR,
    encode_message,
    parse_errno,
    parse_messages_with_flags,
)

_SOL_NETLINK, _STRICT = 270, 12
_READ_BYTES = 256 * 1024
_MAX_ATTEMPTS = 5


def request_netlink_dump(protocol: int, kind: int, body: bytes) -> list[bytes]:
    """Send a dump request and return the response bodies. Blocks briefly, so run it in a thread. Raises OSError.

    If objects changed during the dump, making it inconsistent, it is repeated. After `_MAX_ATTEMPTS`, the last dump is
    returned as it is.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol) as kernel:
        # NETLINK_GET_STRICT_CHK makes the kernel filter by the request's fields. Kernels before 4.20 dump everything.
        with suppress(OSError):
            kernel.setsockopt(_SOL_NETLINK, _STRICT, 1)
        return dump_over_socket(kernel, kind, body)


def dump_over_socket(kernel: socket.socket, kind: int, body: bytes) -> list[bytes]:
    """Send a dump request over an already open netlink socket, and return the response bodies."""
    request = encode_message(kind, body, DUMP)
    bodies: list[bytes] = []
    for _ in range(_MAX_ATTEMPTS):
        kernel.send(request)
        bodies, interrupted = _read_responses(kernel)
        if not interrupted:
            break
    return bodies


def _read_responses(kernel: socket.socket) -> tuple[list[bytes], bool]:
    """Read the message bodies of one dump, and return them with whether a change interrupted the dump."""
    bodies: list[bytes] = []
    interrupted = False
    while True:
        for kind, flags, body in parse_messages_with_flags(kernel.recv(_READ_BYTES)):
            interrupted = interrupted or bool(flags & DUMP_INTERRUPTED)
            if kind == DONE:
                return bodies, interrupted
            if kind == ERROR and (code := parse_errno(body)):
                raise OSError(code, os.strerror(code))
            bodies.append(body)
