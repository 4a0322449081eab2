"""A lock that lets only one daemon per network namespace set up the overlay network.

The lock is an abstract Unix socket, whose name can be bound only once per network namespace.
"""

import socket

_NAME = "\0hivemind-overlay"


class OverlayLock:
    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
        # See `is_held_by_old_daemon`.
        self._socket.shutdown(socket.SHUT_RD)

    def try_acquire(self) -> bool:
        """Acquire the lock. Returns False if another daemon in this network namespace holds it."""
        try:
            self._socket.bind(_NAME)
        except OSError:
            return False
        return True

    def release(self) -> None:
        self._socket.close()


def is_held_by_old_daemon() -> bool:
    """Return whether the lock is held by an old daemon version that has no DNS standby, as after a downgrade.

    Such a version's lock socket accepts datagrams, while later versions refuse them with EPIPE.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.sendto(b"?", socket.MSG_DONTWAIT, _NAME)
        except BlockingIOError:
            return True
        except ConnectionRefusedError, BrokenPipeError:
            return False
    return True
