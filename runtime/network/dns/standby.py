"""The DNS standby: a process that answers containers' queries while their node's daemon is down.

It shares the resolver's sockets with the daemon, and receives every change to the DNS-related state. It stays idle
until its connection to the daemon ends for any reason, and then answers from the last state that it received. The next
daemon takes the sockets back and replaces the standby; see `standby_keeper`.

Every module that it imports costs memory on every node, so it uses neither the state machine nor structlog.
"""

import encodings.idna  # noqa: F401 - see `_preload_lazy_imports`
import gc
import os
import socket
import sys
import traceback
from collections.abc import Callable, Set
from contextlib import suppress
from pathlib import Path

import dns.rdata
import dns.rdataclass
import dns.rdatatype
import msgspec
import trio
from msgspec import Struct

from consensus.store.state import State
from runtime.network.dns import resolv_conf, standby_link
from runtime.network.dns.address_lookup import is_resolver_address
from runtime.network.dns.server import Resolver
from runtime.network.dns.sockets import PendingQueries, ResolverSockets
from runtime.network.dns.standby_link import Greeting
from runtime.network.dns.standby_state import StateCopy
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.network.overlay.setup_lock import is_held_by_old_daemon
from runtime.supervision.error_boundary import current_component
from runtime.supervision.restarts import run_with_restarts

_CHECK_S = 0.5
"""How often an active standby checks whether it is still needed."""
_MAX_TRACEBACKS = 20
_RECORD_TYPES = ("A", "AAAA", "CNAME", "DNAME", "NS", "OPT", "PTR", "SOA", "SRV", "TXT")


class StandbyConfig(Struct, frozen=True, kw_only=True):
    """The standby's configuration, passed as JSON in the program's first argument.

    The second argument is the folder with the node's identity.

    Attributes:
        owner: the ids of the cluster and node that the standby answers for.
        path: the Unix socket at which the next daemon finds the standby.
        link_fd, socket_fds, pending_fd: file descriptors inherited from the daemon.
    """

    owner: str
    path: str
    link_fd: int
    socket_fds: tuple[int, int]
    pending_fd: int


class _FrozenState:
    """A `StateSource` for a fixed state that never changes."""

    def __init__(self, state: State) -> None:
        self.state = state

    def add_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None:
        """Do nothing, because the state never changes."""

    def remove_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None:
        """Do nothing, because no listener was registered."""


class _TracebackPrinter:
    """The `FailureSink` of the standby. It prints only the first errors, because its log file is in memory."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        self._count += 1
        if self._count <= _MAX_TRACEBACKS:
            traceback.print_exception(error)

    def clear(self, unit: str) -> None:
        """Do nothing, because a printed error cannot be retracted."""


class Standby:
    """The standby process's main object, which copies the daemon's state and answers once the daemon is gone.

    `identity` is a folder that exists as long as the node belongs to its cluster.
    """

    def __init__(self, config: StandbyConfig, identity: Path) -> None:
        self._config = config
        self._identity = identity
        self._path = Path(config.path)
        self._inode = 0
        self._sockets = ResolverSockets.from_fds(*config.socket_fds)
        self._copy = StateCopy()
        self._pausing: set[trio.SocketStream] = set()
        self._answering = trio.CancelScope()
        self._link_ended = trio.Event()
        self._life = trio.CancelScope()

    async def run(self) -> None:
        """Run until the standby is no longer needed."""
        current_component.set(_TracebackPrinter())
        with self._life:
            async with trio.open_nursery() as nursery:
                await self._apply_daemon_updates(nursery)
                if self._copy.commit is None:
                    return
                await self._answer_while_daemon_is_down(self._copy.commit.dead)
        if self._owns_control_socket():
            self._path.unlink(missing_ok=True)

    async def _apply_daemon_updates(self, nursery: trio.Nursery) -> None:
        """Apply the daemon's state updates until the daemon exits."""
        async with standby_link.wrap_in_trio_stream(socket.socket(fileno=self._config.link_fd)) as link:
            while (received := await standby_link.receive_command(link)) is not None:
                _, body = received
                if not self._copy.apply(body):
                    continue
                if not self._inode:
                    nursery.start_soon(self._accept_daemon_connections, self._replace_control_socket(), nursery)
                # The daemon may have ended, with further changes in the connection's buffer.
                with suppress(trio.BrokenResourceError):
                    await link.send_all(standby_link.CONFIRMATION)

    def _replace_control_socket(self) -> socket.socket:
        """Atomically replace the previous standby's Unix socket with a new one, and return the listening socket."""
        listening, new = socket.socket(socket.AF_UNIX), self._path.with_suffix(f".{os.getpid()}")
        new.unlink(missing_ok=True)
        listening.bind(str(new))
        listening.listen()
        listening.setblocking(False)
        self._inode = new.stat().st_ino
        new.replace(self._path)
        return listening

    def _owns_control_socket(self) -> bool:
        try:
            return self._path.stat().st_ino == self._inode
        except FileNotFoundError:
            return False

    async def _accept_daemon_connections(self, listening: socket.socket, nursery: trio.Nursery) -> None:
        with listening:
            while True:
                await trio.lowlevel.wait_readable(listening)
                with suppress(BlockingIOError, ConnectionAbortedError):
                    nursery.start_soon(self._handle_daemon_commands, listening.accept()[0])

    async def _handle_daemon_commands(self, connection: socket.socket) -> None:
        assert self._copy.commit is not None
        with connection:
            try:
                standby_link.send_greeting(
                    connection, Greeting(self._config.owner, self._copy.commit.index), self._sockets
                )
            except ConnectionError:
                return
            link = standby_link.wrap_in_trio_stream(connection)
            while (received := await standby_link.receive_command(link)) is not None:
                if received[0] == standby_link.PAUSE:
                    self._pausing.add(link)
                    self._answering.cancel()
                elif received[0] == standby_link.END:
                    self._life.cancel()
            self._pausing.discard(link)
            self._link_ended.set()

    async def _answer_while_daemon_is_down(self, dead: Set[str]) -> None:
        with PendingQueries(self._config.pending_fd) as of_daemon:
            unanswered = list(of_daemon.iterate_pending())
        # Queries are waiting meanwhile, and garbage collection would more than double the decoding time.
        gc.disable()
        state = self._copy.decode()
        gc.freeze()
        gc.enable()
        upstream = UpstreamResolvers(
            lambda: resolv_conf.read_resolv_conf(lambda address: is_resolver_address(state, address))
        )
        resolver = Resolver(_FrozenState(state), dead=lambda: dead, upstream=upstream, refuses_unknown=True)

        async def answer() -> None:
            with PendingQueries() as pending:
                await resolver.serve(self._sockets, pending, [unanswered.pop() for _ in range(len(unanswered))])

        while True:
            while self._pausing:
                self._link_ended = trio.Event()
                await self._link_ended.wait()
            with trio.CancelScope() as self._answering:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(run_with_restarts, "resolver", answer)
                    while self._should_keep_running():  # noqa: ASYNC110 - other processes change the answer
                        await trio.sleep(_CHECK_S)
                    self._life.cancel()

    def _should_keep_running(self) -> bool:
        """Return whether the standby should keep running.

        It must exit once it has been replaced, once the node's data is deleted, or if a daemon of an older version is
        running. Such a daemon needs the DNS port, but cannot ask the standby for it.
        """
        return self._owns_control_socket() and self._identity.exists() and not is_held_by_old_daemon()


def _preload_lazy_imports() -> None:
    """Preload the modules that libraries import lazily, since an upgrade may replace their files before first use."""
    for name in _RECORD_TYPES:
        dns.rdata.get_rdata_class(dns.rdataclass.IN, dns.rdatatype.from_text(name))  # type: ignore[no-untyped-call]


def main() -> None:
    config, identity = sys.argv[1:]
    # Whoever may connect gets the sockets, and can end the standby.
    os.umask(0o077)
    _preload_lazy_imports()
    trio.run(Standby(msgspec.json.decode(config, type=StandbyConfig), Path(identity)).run)
