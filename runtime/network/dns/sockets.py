"""The DNS resolver's sockets and its table of pending queries.

The daemon shares both with the DNS standby, the process that answers while the daemon is down.
"""

import mmap
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Self

from runtime.system_calls import create_memory_file

MAX_PENDING = 256
_IP_FREEBIND = 15
_RECEIVE_BUFFER_BYTES = 1 << 20
_BACKLOG = 128
_FIRST_QUERY_S = 10
_SLOT_BYTES = 512
_SLOT_HEAD = struct.Struct(">H4sH")
"""The length of the query, which is 0 in a free slot, and the client's address and port."""

Address = tuple[str, int]


class ResolverSockets:
    """A UDP socket and a listening TCP socket on the same address. As a context manager, it closes both.

    The kernel keeps them open as long as any process holds them, and queues queries while no process reads.
    """

    def __init__(self, datagrams: socket.socket, listening: socket.socket) -> None:
        self.datagrams = datagrams
        self.listening = listening
        self.address: Address = datagrams.getsockname()
        for each in (datagrams, listening):
            each.setblocking(False)

    @classmethod
    def bind(cls, address: str, port: int) -> Self:
        """Bind to `address`, even if no interface has it yet: the bridge may be created later. Raises OSError."""
        with ExitStack() as stack:
            datagrams = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            datagrams.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
            datagrams.bind((address, port))
            listening = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_STREAM))
            listening.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            # An accepted connection is lost with its process, so it stays in the kernel until its query has arrived.
            listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, _FIRST_QUERY_S)
            listening.bind(datagrams.getsockname())
            listening.listen(_BACKLOG)
            stack.pop_all()
        return cls(datagrams, listening)

    @classmethod
    def from_fds(cls, datagrams_fd: int, listening_fd: int) -> Self:
        """Take ownership of socket descriptors that another process has passed."""
        for fd in (datagrams_fd, listening_fd):
            os.set_inheritable(fd, False)
        return cls(socket.socket(fileno=datagrams_fd), socket.socket(fileno=listening_fd))

    @property
    def fds(self) -> tuple[int, int]:
        """The two file descriptors, in the order that `from_fds` takes them."""
        return self.datagrams.fileno(), self.listening.fileno()

    def close(self) -> None:
        self.datagrams.close()
        self.listening.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class PendingQueries:
    """A shared-memory table of the UDP queries that have been read but not yet answered.

    The standby uses it to answer the queries of a daemon that was killed; their clients would otherwise wait seconds
    before retrying. Pass `fd` to open another process's table. As a context manager, it frees the memory.
    """

    def __init__(self, fd: int | None = None) -> None:
        self.fd = create_memory_file("dns-pending") if fd is None else fd
        os.ftruncate(self.fd, MAX_PENDING * _SLOT_BYTES)
        self._memory = mmap.mmap(self.fd, MAX_PENDING * _SLOT_BYTES)
        self._free = list(range(0, len(self._memory), _SLOT_BYTES))

    def add(self, query: bytes, client: Address) -> int | None:
        """Store a query and return its slot for `remove`, or None if the table is full.

        An oversized query occupies a slot but is not stored.
        """
        if not self._free:
            return None
        slot = self._free.pop()
        start = slot + _SLOT_HEAD.size
        if _SLOT_HEAD.size + len(query) <= _SLOT_BYTES:
            self._memory[start : start + len(query)] = query
            _SLOT_HEAD.pack_into(self._memory, slot, len(query), socket.inet_aton(client[0]), client[1])
        return slot

    def remove(self, slot: int) -> None:
        _SLOT_HEAD.pack_into(self._memory, slot, 0, b"", 0)
        self._free.append(slot)

    def iterate_pending(self) -> Iterator[tuple[bytes, Address]]:
        """Yield each pending query with its client's address."""
        for slot in range(0, len(self._memory), _SLOT_BYTES):
            length, address, port = _SLOT_HEAD.unpack_from(self._memory, slot)
            if length:
                start = slot + _SLOT_HEAD.size
                yield self._memory[start : start + length], (socket.inet_ntoa(address), port)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._memory.close()
        os.close(self.fd)
