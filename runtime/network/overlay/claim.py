"""The right to set up the overlay, which one daemon per network namespace can hold.

It is an abstract socket, whose name can be bound once per network namespace.
"""

from __future__ import annotations

import socket

_NAME = "\0hivemind-overlay"


class Claim:
    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
        # See `is_held_by_old_daemon`.
        self._socket.shutdown(socket.SHUT_RD)

    def take(self) -> bool:
        """Returns False if another daemon in this network namespace holds the claim."""
        try:
            self._socket.bind(_NAME)
        except OSError:
            return False
        return True

    def release(self) -> None:
        self._socket.close()


def is_held_by_old_daemon() -> bool:
    """Whether the holder is of a version without a DNS standby, as after a downgrade.

    The claim of such a version accepts datagrams, while later ones refuse them with EPIPE.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.sendto(b"?", socket.MSG_DONTWAIT, _NAME)
        except BlockingIOError:
            return True
        except (ConnectionRefusedError, BrokenPipeError):
            return False
    return True
