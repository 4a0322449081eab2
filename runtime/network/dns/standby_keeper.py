"""The daemon's controller for the DNS standby, the process that answers queries while the daemon is down.

The controller starts the standby (see `standby`), sends it the DNS-related state, and replaces or terminates it. Every
daemon starts its own standby, so that an upgrade replaces it. The previous standby is terminated once the new one has
the complete state.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from pathlib import Path

import msgspec
import psutil
import structlog
import trio

from consensus.replica.state_machine import StateMachine, WrittenRows
from runtime.data_mounts.memory_folder import default_path
from runtime.network.dns import standby_link, standby_state
from runtime.network.dns.cgroup_detach import move_process_to_host_cgroups
from runtime.network.dns.sockets import PendingQueries, ResolverSockets
from runtime.network.dns.standby import StandbyConfig
from runtime.network.dns.standby_link import Greeting
from runtime.network.dns.standby_state import RowKey

log = structlog.get_logger()

_PROGRAM = "import sys; sys.path.append(sys.argv.pop(1)); from runtime.network.dns.standby import main; main()"
_DETACH = '"$@" >&2 & echo $!'
"""A launcher script whose shell exits at once, so that the standby is not a child of the daemon."""
_CHECK_S = 10.0
"""The maximum interval between messages, which lets the daemon detect a hung standby."""
_CONFIRMATION_TIMEOUT_S = 60.0
_GREETING_TIMEOUT_S = 15.0
_END_TIMEOUT_S = 5.0
_BATCH_S = 0.02
"""The pause after each update, during which further changes are batched."""
_POLL_S = 0.02


class StandbyError(Exception):
    """The standby has exited or is hung."""


def get_standby_socket_path() -> Path:
    """Return the socket path of this network namespace's standby. Only one standby can hold the DNS port there."""
    return default_path(f"dns-{os.stat('/proc/self/ns/net').st_ino}.sock")


class PreviousStandby:
    """A connection to the standby left by an earlier daemon.

    That standby answers queries until `pause` is called, and resumes after `close`.
    """

    def __init__(
        self, link: socket.socket, process: psutil.Process, greeting: Greeting, sockets: ResolverSockets
    ) -> None:
        self._link = standby_link.wrap_in_trio_stream(link)
        self._process = process
        self.greeting = greeting
        self.sockets = sockets

    async def pause(self) -> None:
        with suppress(trio.BrokenResourceError):
            await standby_link.send_command(self._link, standby_link.PAUSE)

    async def wait_until_disconnected(self) -> None:
        with suppress(trio.BrokenResourceError):
            await self._link.receive_some()

    async def terminate(self) -> None:
        """Terminate the standby after it finishes its pending answers, and wait until it has exited."""
        with trio.move_on_after(_END_TIMEOUT_S):
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await standby_link.send_command(self._link, standby_link.END)
            await _wait_for_exit(self._process)
        await _kill(self._process)

    def close(self) -> None:
        self._link.socket.close()
        self.sockets.close()


async def connect_to_standby(path: Path, *, kill_hanging: bool = True) -> PreviousStandby | None:
    """Connect to the standby at `path`, or return None if none is running.

    With `kill_hanging`, a hung standby is killed, because it holds the DNS port.
    """
    with socket.socket(socket.AF_UNIX) as link:
        link.setblocking(False)
        try:
            link.connect(str(path))
            pid, uid = standby_link.read_peer_credentials(link)
            if uid != os.geteuid() or not pid:
                return None
            process = psutil.Process(pid)
            with trio.move_on_after(_GREETING_TIMEOUT_S):
                greeting, sockets = await standby_link.receive_greeting(link)
                return PreviousStandby(link.dup(), process, greeting, sockets)
        except FileNotFoundError, PermissionError, ConnectionError, EOFError, psutil.NoSuchProcess:
            return None
    if kill_hanging:
        log.warning("dns_standby_killed", pid=pid, reason="it does not respond")
        await _kill(process)
    return None


async def terminate_standby(path: Path, *, owner: str | None = None) -> None:
    """Terminate the standby at `path` and remove its files. If `owner` is given, only if it serves that node."""
    found = await connect_to_standby(path, kill_hanging=owner is None)
    if found is not None:
        try:
            if owner not in (None, found.greeting.owner):
                return
            await found.terminate()
        finally:
            found.close()
    elif owner is not None:
        return
    for file in (path, _get_standby_log_path(path)):
        file.unlink(missing_ok=True)


def format_owner_id(cluster_id: str, node_id: str) -> str:
    """Return the `owner` string that identifies a node's standby."""
    return f"{cluster_id}/{node_id}"


class StandbyController:
    """Starts and updates the standby, the process that answers DNS queries while the daemon is down.

    Args:
        dead: returns the nodes that gossip considers dead.
        identity: a folder that exists as long as the node belongs to its cluster.
        path: the path of the Unix socket at which the standby listens.
    """

    def __init__(
        self,
        fsm: StateMachine,
        *,
        cluster_id: str,
        node_id: str,
        dead: Callable[[], Set[str]],
        identity: Path,
        path: Path,
    ) -> None:
        self._fsm = fsm
        self._node_id = node_id
        self._owner = format_owner_id(cluster_id, node_id)
        self._dead = dead
        self._identity = identity.absolute()
        self._path = path
        self._process: psutil.Process | None = None

    async def connect_to_previous_standby(self) -> PreviousStandby | None:
        """Connect to this node's existing standby, if any. A standby of another node or cluster is terminated."""
        found = await connect_to_standby(self._path)
        if found is None or found.greeting.owner == self._owner:
            return found
        try:
            await found.terminate()
        finally:
            found.close()
        return None

    async def wait_until_as_current_as_standby(self, predecessor: PreviousStandby) -> None:
        """Wait until this node's Raft replica is as up to date as the previous standby's state."""
        await self._fsm.watch.wait_for(predecessor.greeting.index)

    async def wait_until_node_is_alive(self) -> None:
        """Wait until the cluster no longer considers this node lost."""
        index = self._fsm.watch.index
        while (node := self._fsm.state.nodes.get(self._node_id)) is None or not node.tasks_count_as_alive:
            index = await self._fsm.watch.wait_past_index(index)

    async def maintain_standby(
        self, sockets: ResolverSockets, pending: PendingQueries, predecessor: PreviousStandby | None
    ) -> None:
        """Start a standby once the node has a task, and keep its copy of the state up to date.

        The standby takes over when this call is cancelled.

        Raises:
            StandbyError, OSError: the standby is gone; call this again.
        """
        if predecessor is None:
            await self._fsm.watch.wait_until(lambda: any(self._fsm.state.list_node_tasks(self._node_id)))
        self._process = None
        own_end, other_end = socket.socketpair()
        with own_end:
            try:
                with other_end:
                    await self._start_standby_process(other_end, sockets, pending)
                await self._stream_state_changes(standby_link.wrap_in_trio_stream(own_end), predecessor)
            except Exception:
                # Otherwise the standby would mistake the closed connection for the daemon's exit.
                with trio.CancelScope(shield=True):
                    await self._kill_own_standby()
                raise

    async def remove(self) -> None:
        """Terminate all of this node's standbys. Call this after `maintain_standby` has been cancelled."""
        await self._kill_own_standby()
        await terminate_standby(self._path)

    async def _kill_own_standby(self) -> None:
        if self._process is not None:
            await _kill(self._process)

    async def _start_standby_process(
        self, link: socket.socket, sockets: ResolverSockets, pending: PendingQueries
    ) -> None:
        config = StandbyConfig(
            owner=self._owner,
            path=str(self._path),
            link_fd=link.fileno(),
            socket_fds=sockets.fds,
            pending_fd=pending.fd,
        )
        arguments = [str(Path(__file__).parents[3]), msgspec.json.encode(config).decode(), str(self._identity)]
        self._path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
        _get_standby_log_path(self._path).unlink(missing_ok=True)
        # Shielded, because `remove` must learn the process id.
        with _get_standby_log_path(self._path).open("xb") as messages, trio.CancelScope(shield=True):
            started = await trio.run_process(
                ["/bin/sh", "-c", _DETACH, "sh", sys.executable, "-I", "-c", _PROGRAM, *arguments],
                stdin=subprocess.DEVNULL,
                capture_stdout=True,
                stderr=messages,
                pass_fds=(config.link_fd, *config.socket_fds, config.pending_fd),
                cwd="/",
                # The daemon's variables may have secrets.
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )
            try:
                self._process = psutil.Process(int(started.stdout))
            except psutil.NoSuchProcess as error:
                raise StandbyError(self._describe_standby_exit()) from error
            try:
                await trio.to_thread.run_sync(move_process_to_host_cgroups, self._process.pid)
            except OSError as error:
                log.warning("dns_standby_ends_with_container", reason=str(error))

    async def _stream_state_changes(self, link: trio.SocketStream, predecessor: PreviousStandby | None) -> None:
        """Send all DNS-related rows to the standby, and then every change to them."""
        changed: set[RowKey] = set()
        due = trio.Event()
        sent = self._fsm.state

        def note(written: WrittenRows | None) -> None:
            if written is None:
                changed.update(standby_state.list_keys(sent), standby_state.list_keys(self._fsm.state))
            else:
                changed.update(key for key in written if key[0] in standby_state.ROW_TYPES)
            if changed:
                due.set()

        self._fsm.add_write_listener(note)
        try:
            await self._send_rows(link, standby_state.list_keys(sent))
            log.info("dns_standby_ready", pid=self._process and self._process.pid)
            async with trio.open_nursery() as nursery:
                if predecessor is not None:
                    nursery.start_soon(predecessor.terminate)
                while True:
                    await self._wait_for_change_or_exit(due, link)
                    keys, changed, due, sent = changed, set(), trio.Event(), self._fsm.state
                    await self._send_rows(link, keys)
                    await trio.sleep(_BATCH_S)
        finally:
            self._fsm.remove_write_listener(note)

    async def _wait_for_change_or_exit(self, due: trio.Event, link: trio.SocketStream) -> None:
        """Wait until a change or a liveness check is due, or the standby has exited."""
        with trio.move_on_after(_CHECK_S):
            async with trio.open_nursery() as nursery:

                async def watch_standby() -> None:
                    await trio.lowlevel.wait_readable(link.socket)
                    nursery.cancel_scope.cancel()

                nursery.start_soon(watch_standby)
                await due.wait()
                nursery.cancel_scope.cancel()

    async def _send_rows(self, link: trio.SocketStream, keys: Iterable[RowKey]) -> None:
        """Send rows of the current state, and wait for the standby to confirm them. Raises StandbyError."""
        updates = standby_state.encode_updates(self._fsm.state, keys, self._fsm.index, self._dead())
        try:
            with trio.fail_after(_CONFIRMATION_TIMEOUT_S):
                for update in updates:
                    await standby_link.send_command(link, standby_link.UPDATE, update)
                is_confirmed = await link.receive_some(1) == standby_link.CONFIRMATION
        except trio.TooSlowError as error:
            raise StandbyError(f"the DNS standby has not responded for {_CONFIRMATION_TIMEOUT_S:g} s") from error
        except trio.BrokenResourceError as error:
            raise StandbyError(self._describe_standby_exit()) from error
        if not is_confirmed:
            raise StandbyError(self._describe_standby_exit())

    def _describe_standby_exit(self) -> str:
        try:
            lines = _get_standby_log_path(self._path).read_text(errors="replace").splitlines()
        except FileNotFoundError:
            lines = []
        return ": ".join(["the DNS standby has exited", *lines[-1:]])


def _get_standby_log_path(path: Path) -> Path:
    return path.with_suffix(".log")


async def _kill(process: psutil.Process) -> None:
    # psutil checks that the process id was not given to another process.
    with suppress(psutil.NoSuchProcess):
        process.kill()
    with trio.move_on_after(_END_TIMEOUT_S):
        await _wait_for_exit(process)


async def _wait_for_exit(process: psutil.Process) -> None:
    with suppress(psutil.NoSuchProcess):
        while process.is_running() and process.status() != psutil.STATUS_ZOMBIE:  # noqa: ASYNC110 - not a child
            await trio.sleep(_POLL_S)
