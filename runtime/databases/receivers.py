"""Run the PostgreSQL WAL receivers (`pg_receivewal`) that make this node a synchronous standby.

The received WAL is kept until this node's replica of the database's volume contains it too:

    <data-dir>/wal/STREAM/about.json   the stream's metadata, a `_StreamMetadata`
    <data-dir>/wal/STREAM/segments     the output of `pg_receivewal`; outside the btrfs pool, whose `fsync` is slow
    <data-dir>/wal/STREAM/socket       the Unix socket that `pg_receivewal` connects to

A receiver has no network. The daemon connects to the server on its behalf from the node's address, which no network
policy blocks. It then hands both connections to two `cat` processes, which outlive the daemon. The receiver and both
`cat` processes exit when the connection closes.
"""

import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files
from consensus.model.app_spec import AppSpec
from consensus.model.database import WalStream
from consensus.model.namespace import strip_namespace
from consensus.queries.volumes.databases import find_database_volume_group, find_wal_stream, list_volume_databases
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.databases import failover_wal
from runtime.databases.config_files import ROLE
from runtime.databases.helper_containers import HelperContainers
from runtime.databases.peer_calls import ReceiveRequest, TrimRequest
from runtime.databases.psql_session import describe_first_error
from runtime.databases.server import STREAM_SLOTS
from runtime.databases.sync_replication import make_standby_name
from runtime.databases.wal_positions import parse_segment_start
from runtime.engine.base import ContainerSpec, Mount
from runtime.engine.errors import EngineError
from runtime.trees import remove_tree
from runtime.volumes.mirrors.lag_clock import measure_stamp_age_s, read_stamp
from runtime.volumes.mirrors.store import MirrorStore, StoredRound
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeNotHere

log = structlog.get_logger()

_NOBODY = 65534
_METADATA_FILE, _SEGMENTS, _SOCKET = "about.json", "segments", "socket"
_CONNECT_S = 3.0
_LOG_IN_S = 15.0
_STARTED_LOG_LINE = b"starting log streaming"
_RELAY = "exec 3<&0; (cat <&3; kill 0) & (cat <&1 >&3; kill 0) &"
"""A shell script that relays data in both directions between stdin and stdout, in the background, until either
closes.
"""


class _StreamMetadata(Struct, frozen=True, kw_only=True):
    """The metadata stored in a WAL stream's folder.

    `key` and `epoch` identify the series of replicated volume snapshots on top of which this WAL can be replayed.
    `directory` is the data directory within the volume, as in `DataFacts`.
    """

    app: str
    key: str
    epoch: int
    directory: str
    segment_bytes: int


class WalReceivers:
    """Manages this node's WAL receivers and their received WAL.

    All methods raise VolumeError. `get_state` returns the current state of this node's Raft replica.
    """

    def __init__(
        self, node_id: str, root: Path, get_state: Callable[[], State], helpers: HelperContainers, store: MirrorStore
    ) -> None:
        self._node_id = node_id
        self._root = root
        self._get_state = get_state
        self._helpers = helpers
        self._store = store
        self._locks: dict[str, trio.Lock] = {}
        self._stopped_s: dict[str, float] = {}
        """For each stream, the time at which its receiver was permanently stopped."""
        self._replayed: set[Path] = set()

    def _get_stream_lock(self, stream_id: str) -> trio.Lock:
        return self._locks.setdefault(stream_id, trio.Lock())

    def _find_own_stream(self, app: str) -> WalStream | None:
        state = self._get_state()
        stream = find_wal_stream(state, state.databases[app]) if app in state.databases else None
        return stream if stream is not None and stream.node_id == self._node_id else None

    def _read_stream_metadata(self) -> dict[str, _StreamMetadata]:
        """Return the metadata of each stream that has WAL on this node, by stream id. Blocks."""
        found = {}
        for path in self._root.glob(f"*/{_METADATA_FILE}"):
            try:
                found[path.parent.name] = msgspec.json.decode(path.read_bytes(), type=_StreamMetadata)
            except FileNotFoundError:
                continue
            except msgspec.DecodeError as error:
                log.warning("wal_folder_unreadable", path=str(path), reason=str(error))
        return found

    async def receive(self, request: ReceiveRequest) -> None:
        """Handle the RECEIVE peer call: start a WAL receiver and connect it to the server."""
        state, stream = self._get_state(), self._find_own_stream(request.app)
        if stream is None or stream.id != request.stream or request.task_id not in state.tasks:
            raise VolumeBusy("it does not know this WAL stream")
        database, task = state.databases[request.app], state.tasks[request.task_id]
        group = find_database_volume_group(state, database)
        assert group is not None
        assert database.data is not None
        if group.failover is not None:
            raise VolumeBusy(f"node {group.writer} is marked as lost")
        if task.node_id != group.writer:
            # The WAL of a former writer would replace commits that its successor has acknowledged.
            raise VolumeBusy(f"node {group.writer} writes the data, and this server is on node {task.node_id}")
        about = _StreamMetadata(
            app=request.app,
            key=group.keys[database.data.volume],
            epoch=stream.epoch,
            directory=database.data.directory,
            segment_bytes=request.segment_bytes,
        )
        async with self._get_stream_lock(stream.id):
            with _translate_errors():
                await trio.to_thread.run_sync(self._prepare_folder, stream.id, about, request.resumes)
                await self._start_and_connect(request, state.resolve_task_spec(task))

    def _prepare_folder(self, stream_id: str, about: _StreamMetadata, resumes: bool) -> None:
        folder = self._root / stream_id
        # Without its earlier files, a receiver would begin at the end of the WAL.
        if resumes and not (
            (folder / _METADATA_FILE).exists() and failover_wal.is_unbroken(folder / _SEGMENTS, about.segment_bytes)
        ):
            raise VolumeNotHere("its received WAL is missing")
        self._root.mkdir(mode=0o700, exist_ok=True)
        for name in (_SEGMENTS, _SOCKET):
            (folder / name).mkdir(parents=True, exist_ok=True)
        (folder / _SOCKET).chmod(0o755)
        os.chown(folder / _SEGMENTS, _NOBODY, _NOBODY)
        atomic_files.write(folder / _METADATA_FILE, msgspec.json.encode(about))
        for parent in (self._root, self._root.parent):
            atomic_files.sync_directory(parent)

    async def _start_and_connect(self, request: ReceiveRequest, spec: AppSpec) -> None:
        folder = self._root / request.stream
        with trio.socket.socket(socket.AF_UNIX) as listener, trio.socket.socket() as server:
            with trio.move_on_after(_CONNECT_S) as scope:
                await server.connect((request.address, request.port))
            if scope.cancelled_caught:
                raise VolumeError(f"it cannot connect to the server at {request.address}")
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await _listen_on_postgres_socket(listener, folder / _SOCKET)
            engine_id = await self._helpers.start(
                _make_helper_key(request.stream), spec, _build_wal_receiver_spec(request, folder)
            )
            with trio.move_on_after(_LOG_IN_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_spawn_relay_processes, listener, server)
                    problem = await self._wait_until_streaming(engine_id)
                    nursery.cancel_scope.cancel()
                if not problem:
                    return
                raise VolumeError(problem)
        raise VolumeError(f"`pg_receivewal` has not logged in within {_LOG_IN_S:g} s")

    async def _wait_until_streaming(self, engine_id: str) -> str:
        """Follow the receiver's log. Returns "" once it starts streaming, or its last log lines if it exits."""
        last: list[bytes] = []
        async with self._helpers.engine.logs(engine_id, follow=True) as batches:
            async for lines in batches:
                if any(_STARTED_LOG_LINE in line.text for line in lines):
                    return ""
                last = [*last, *(line.text for line in lines)][-3:]
        return " ".join(b" ".join(last).decode(errors="replace").split())[:400] or "`pg_receivewal` has ended"

    async def trim_received_wal(self, request: TrimRequest) -> None:
        """Handle the TRIM peer call: delete the received segments that the volume replica already contains."""

        def remove_covered() -> None:
            if (about := self._read_stream_metadata().get(request.stream)) is not None:
                folder = self._root / request.stream / _SEGMENTS
                # Keep the newest file, because the receiver resumes from it.
                for segment, file in [*failover_wal.list_segments(folder).items()][:-1]:
                    if parse_segment_start(segment, about.segment_bytes) + about.segment_bytes <= request.position:
                        (folder / file).unlink()

        async with self._get_stream_lock(request.stream):
            with _translate_errors():
                await trio.to_thread.run_sync(remove_covered)

    async def add_wal_to_copy(self, key: str, held: StoredRound, engine_name: str, volume: Path) -> None:
        """Add the received WAL to a volume copy that is about to be promoted in a failover.

        `held` is the last replicated snapshot of the volume. `engine_name` is the new copy, made from that snapshot,
        and `volume` is the copy's directory.
        """
        with _translate_errors():
            folders = await trio.to_thread.run_sync(self._read_stream_metadata)
            folders = {name: about for name, about in folders.items() if (about.key, about.epoch) == (key, held.epoch)}
            for stream_id in folders:
                async with self._get_stream_lock(stream_id):
                    await self._helpers.remove(_make_helper_key(stream_id))
            await trio.to_thread.run_sync(self._require_confirmed_wal, held.volume, folders)
            # A retried request may arrive after the copy has been promoted.
            if volume in self._replayed or self._get_state().find(
                secondary_indexes.LIVE_COPIES_BY_ENGINE_NAME, engine_name
            ):
                return
            for directory, size in sorted({(about.directory, about.segment_bytes) for about in folders.values()}):
                paths = [self._root / name / _SEGMENTS for name, each in folders.items() if each.directory == directory]
                await trio.to_thread.run_sync(failover_wal.add_wal_to_data_directory, volume, directory, paths, size)
            if folders:
                await trio.to_thread.run_sync(btrfs.sync, volume)
                self._replayed.add(volume)

    def _require_confirmed_wal(self, volume: str, folders: dict[str, _StreamMetadata]) -> None:
        """Raise VolumeNotHere if an automatic failover relies on WAL that is missing."""
        state = self._get_state()
        for database in list_volume_databases(state, volume):
            stream, group = self._find_own_stream(database.app), find_database_volume_group(state, database)
            if stream is None or group is None or group.failover is None or group.failover.ordered:
                continue
            if stream.is_confirmed and not self._is_gapless(stream, folders):
                raise VolumeNotHere(
                    f"node {self._node_id} has lost the last commits of database {strip_namespace(database.app)}"
                )

    def _is_gapless(self, stream: WalStream, folders: dict[str, _StreamMetadata]) -> bool:
        about = folders.get(stream.id)
        return about is not None and failover_wal.is_unbroken(self._root / stream.id / _SEGMENTS, about.segment_bytes)

    async def list_gapless_databases(self, _: None) -> list[str]:
        """Handle the WHOLE peer call: list the databases whose received WAL on this node has no gaps."""

        def find() -> list[str]:
            folders = self._read_stream_metadata()
            streams = {about.app: self._find_own_stream(about.app) for about in folders.values()}
            return sorted(app for app, stream in streams.items() if stream and self._is_gapless(stream, folders))

        with _translate_errors():
            return await trio.to_thread.run_sync(find)

    async def clean_ended_streams(self) -> bool:
        """Stop the receivers of ended streams, and delete their WAL once it is no longer needed.

        The local Raft replica must have caught up. Returns True once all ended streams are cleaned up.
        """
        is_done = True
        with _translate_errors():
            for stream_id, about in (await trio.to_thread.run_sync(self._read_stream_metadata)).items():
                if (stream := self._find_own_stream(about.app)) is None or stream.id != stream_id:
                    is_done &= await self._clean_ended_stream(stream_id, about)
        return is_done

    async def _clean_ended_stream(self, stream_id: str, about: _StreamMetadata) -> bool:
        async with self._get_stream_lock(stream_id):
            if stream_id not in self._stopped_s:
                await self._helpers.remove(_make_helper_key(stream_id))
                self._stopped_s[stream_id] = trio.current_time()
            if self._store.pool.exists:
                await self._store.open()
            # Until a later sync round arrives, this WAL holds commits that a manual promotion would otherwise lose.
            held, since_stop_s = self._store.get_round(about.key), trio.current_time() - self._stopped_s[stream_id]
            if (
                held is not None
                and held.epoch == about.epoch
                and measure_stamp_age_s(held.since, read_stamp()) >= since_stop_s
            ):
                return False
            await trio.to_thread.run_sync(remove_tree, self._root / stream_id / _SEGMENTS)
            await trio.to_thread.run_sync(remove_tree, self._root / stream_id)
        del self._stopped_s[stream_id], self._locks[stream_id]
        return True


def _make_helper_key(stream_id: str) -> str:
    return f"wal-{stream_id}"


def _build_wal_receiver_spec(request: ReceiveRequest, folder: Path) -> ContainerSpec:
    options = ("--synchronous", "--no-loop", "--verbose", "--status-interval=1", "--no-password")
    return ContainerSpec(
        name="",
        image="",
        command=("pg_receivewal",),
        args=(*options, f"--directory=/{_SEGMENTS}", f"--slot={STREAM_SLOTS}{request.stream}"),
        env={
            "PGHOST": f"/{_SOCKET}",
            "PGPORT": "5432",
            "PGUSER": ROLE,
            "PGPASSWORD": request.password,
            "PGAPPNAME": make_standby_name(request.stream),
            "LC_ALL": "C",
        },
        mounts=(
            Mount(kind="bind", source=str(folder / _SEGMENTS), target=f"/{_SEGMENTS}"),
            Mount(kind="bind", source=str(folder / _SOCKET), target=f"/{_SOCKET}", read_only=True),
        ),
        user=f"{_NOBODY}:{_NOBODY}",
        read_only=True,
        cap_drop=("ALL",),
        memory_limit_bytes=256 << 20,
        pids_limit=32,
    )


async def _listen_on_postgres_socket(listener: trio.socket.SocketType, folder: Path) -> None:
    # The path of a socket has at most 107 bytes, and that of the data directory may be longer.
    descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY)
    try:
        path = trio.Path(f"/proc/self/fd/{descriptor}/.s.PGSQL.5432")
        await path.unlink(missing_ok=True)
        await listener.bind(str(path))
        await path.chmod(0o777)
    finally:
        os.close(descriptor)
    listener.listen(1)


async def _spawn_relay_processes(listener: trio.socket.SocketType, server: trio.socket.SocketType) -> None:
    receiver, _ = await listener.accept()
    with receiver:
        for end in (receiver, server):
            os.set_blocking(end.fileno(), True)
        start = partial(subprocess.run, stderr=subprocess.DEVNULL, start_new_session=True, cwd="/", check=False)
        await trio.to_thread.run_sync(partial(start, ["sh", "-c", _RELAY], stdin=receiver, stdout=server))


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except* (OSError, EngineError, PoolUnavailable) as errors:
        raise VolumeError(describe_first_error(errors)) from errors
