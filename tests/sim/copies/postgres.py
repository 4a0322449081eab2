"""A machine whose containers are PostgreSQL servers, and whose daemon runs the product's `SyncReplication` for them,
or its `SyncReplicationFallback` while it cannot log in.

The server, its WAL and `runtime.databases.receivers` are models. As in the product, no daemon is on the way of a
commit: servers and receivers go on while their daemons are dead or frozen.
"""

from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from types import SimpleNamespace

import trio

from consensus import commands as c
from consensus.model.database import DataFacts
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.databases import find_wal_stream
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.replica.background_proposals import try_propose
from runtime.databases.peer_calls import WHOLE
from runtime.databases.postmaster import ObservedServer
from runtime.databases.psql_session import SessionLost
from runtime.databases.server import ReplicationProgress, WalReceiverStatus
from runtime.databases.sync_replication import SyncReplication, SyncReplicationDeps, make_standby_name
from runtime.databases.sync_replication_fallback import SyncReplicationFallback
from runtime.volumes.results import VolumeUnreachable
from tests.sim.copies.machine import Machine

RECORD_BYTES = 2 << 20
"""So large that mirrors trim their WAL every few seconds."""
_RECEIVE = SimpleNamespace(name="database.receive", timeout_s=30.0)
_TRIM = SimpleNamespace(name="database.trim", timeout_s=10.0)


@dataclass(frozen=True)
class Data:
    """A data directory as of `at_s`: its commits, and the receiver that its settings make commits wait for."""

    at_s: float = 0.0
    wal: tuple[int, ...] = (0,)
    standby: str = ""


@dataclass
class Folder:
    """The commits that a receiver has stored, from the place `start` in the WAL."""

    epoch: int
    start: int
    commits: list[int] = field(default_factory=list)

    @property
    def end(self):
        return self.start + len(self.commits)


@dataclass
class Connection:
    """A receiver's connection. `flushed` and `replies` are what the server has heard of it."""

    stream: str
    mirror: DatabaseMachine
    flushed: int = 0
    replies: int = 0

    @property
    def is_alive(self):
        return self.mirror.receivers.get(self.stream) is self


@dataclass
class Settings:
    """What the user has done to the database. A server reads `unfit_tasks` only when it starts."""

    allows_login: bool = True
    unfit_tasks: Container[str] = ()

    def sends_wal(self, container):
        return container.name not in self.unfit_tasks


class Server:
    """One run of a container, as `confirmation.ReplicationServer` and `fallback.ServerProcess`.

    Attributes:
        followed: the receiver that sessions wait for. They learn of a new setting late.
        pending: the commits whose clients wait, by their places in the WAL.
        sends_wal: without WAL senders, a server neither accepts a receiver nor waits for one.
    """

    def __init__(self, machine, network, container):
        self.machine, self.container = machine, container
        self.connection, self.admitted, self.pending, self.cancelled = None, "", {}, set()
        self._network = network
        self.followed = self.data.standby
        self.sends_wal = machine.settings.sends_wal(container)

    @property
    def data(self):
        return self.machine.disk[min(self.container.writes)] or Data()

    @property
    def is_running(self):
        return self.container in self.machine.containers.values()

    def _store(self, **changes):
        data = replace(self.data, at_s=trio.current_time(), **changes)
        self.machine.disk |= dict.fromkeys(self.container.writes, data)

    def step(self, commit):
        """Write a commit, exchange messages with the receiver, and return the commits that are acknowledged now."""
        self.pending[len(self.data.wal)] = commit
        self._store(wal=(*self.data.wal, commit))
        if self._network.rng.random() < 0.5:
            self.followed = self.data.standby
        self._stream()
        confirmed = 0 if self.followed and self.sends_wal else len(self.data.wal)
        if self.connection is not None and make_standby_name(self.connection.stream) == self.followed:
            confirmed = self.connection.flushed
        return [self.pending.pop(place) for place in [*self.pending] if place < confirmed or place in self.cancelled]

    def _stream(self):
        connection, network = self.connection, self._network
        if connection is None or frozenset((self.machine.name, connection.mirror.name)) in network.cuts:
            return
        if not connection.is_alive:
            # A machine without power does not even reset the connection.
            self.connection = None if connection.mirror.has_power else connection
        elif network.is_calm or network.rng.random() < 0.8:
            folder = connection.mirror.folders[connection.stream]
            folder.commits += self.data.wal[folder.end :]
            connection.flushed, connection.replies = folder.end, connection.replies + 1

    async def _ask(self):
        await self.machine.wait_awake()
        await trio.sleep(self._network.rng.uniform(0, 0.05))
        if not self.is_running:
            raise SessionLost("the server has stopped")
        if not self.machine.settings.allows_login:
            raise SessionLost("the password is wrong")

    @property
    def _waiters(self):
        return frozenset(map(str, self.pending))

    async def inspect(self):
        await self.machine.wait_awake()
        return (
            ObservedServer(names_receiver=bool(self.data.standby), waiters=self._waiters) if self.is_running else None
        )

    async def release(self):
        await self.machine.wait_awake()
        if not self.is_running:
            raise ProcessLookupError("the server has stopped")
        self._store(standby="")

    async def cancel_commit_waits(self, waiters):
        await self._ask()
        self.cancelled.update(map(int, waiters))

    async def observe_replication(self, standby):
        await self._ask()
        connection, data, receiver = self.connection, self.data, None
        if connection is not None and make_standby_name(connection.stream) == standby:
            receiver = WalReceiverStatus(
                is_streaming=connection.replies > 0,
                is_synchronous=data.standby == standby,
                flushed=connection.flushed * RECORD_BYTES,
                replied=str(connection.replies),
            )
        seen = ReplicationProgress(
            position=len(data.wal) * RECORD_BYTES,
            standby=data.standby,
            receiver=receiver,
            waiters=self._waiters,
            obstacle="" if self.sends_wal else "max_wal_senders is 0",
        )
        await self.machine.wait_awake()
        return seen

    async def set_sync_standby(self, standby):
        await self._ask()
        self._store(standby=standby)

    async def wait_for_standby_setting(self):
        await self._ask()
        self.followed = self.data.standby

    async def set_up_receiver_access(self, stream_id):
        await self._ask()
        self.connection, self.admitted = None, f"{stream_id} {trio.current_time()}"
        return self.admitted

    async def disconnect_receivers(self):
        await self._ask()
        self.connection, self.admitted = None, ""


async def _has_engine():
    await trio.lowlevel.checkpoint()
    return True


class DatabaseMachine(Machine):
    """Also the receivers of the streams to it.

    Attributes:
        folders: by stream; they outlast a power cut. `receivers` has the running processes.
        start_s: how long the container of a receiver takes to start.
    """

    def __init__(self, name, network, nursery):
        super().__init__(name, network, nursery)
        self.folders, self.receivers, self._servers = {}, {}, {}
        self.has_power, self.start_s, self.settings = True, 0.5, Settings()

    def power_off(self):
        super().power_off()
        self.receivers.clear()
        self.has_power = False

    async def start(self):
        self.has_power = True
        await super().start()

    def list_servers(self):
        running = [each for each in self.containers.values() if each.writes]
        self._servers = {each.engine_id: self._servers.get(each.engine_id) or self._open(each) for each in running}
        return [*self._servers.values()]

    def _open(self, container):
        return Server(self, self._network, container)

    async def _run_agent(self, member):
        member.serve(_RECEIVE, lambda request: self._start_receiver(member, *request))
        member.serve(WHOLE, lambda _: self._list_whole(member))
        member.serve(_TRIM, lambda request: self._trim(*request))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super()._run_agent, member)
            await member.caught_up.wait()
            nursery.start_soon(self._clean, member)
            while True:
                await trio.sleep(0.5)
                await self.wait_awake()
                for server in self.list_servers():
                    await self._attend(member, server)

    # -- as the writer

    async def _attend(self, member, server):
        copy = find_live_copy(member.state, "data", self.name)
        if copy is None or copy.engine_name not in server.container.writes:
            return
        facts = DataFacts(volume="data", major=18, line=copy.line, superuser="postgres")
        report = c.ReportDatabase("db", self.name, facts)
        if member.state.databases["db"].data != facts and not (await try_propose(member, report)).is_accepted:
            return
        deps = SyncReplicationDeps(
            node_id=self.name,
            get_state=lambda: member.state,
            proposer=SimpleNamespace(propose=partial(self._propose, member)),
            find_link=self._find_link,
            receive=lambda stream, *rest: member.call(stream.node_id, _RECEIVE, (server, stream.id, *rest)),
            trim=lambda stream, position: member.call(stream.node_id, _TRIM, (stream.id, position)),
            is_unfenced=lambda: False,
        )
        with suppress(SessionLost):
            await SyncReplication("db", server, deps).run()
        fallback = SyncReplicationFallback("db", server, deps, _has_engine)
        while server.is_running and not self.settings.allows_login:
            await fallback.poll_and_unblock_commits("failed", "the password is wrong")
            await trio.sleep(1.0)

    # -- as a mirror

    def _find_own_stream(self, member):
        stream = find_wal_stream(member.state, member.state.databases["db"])
        return stream if stream is not None and stream.node_id == self.name else None

    async def _start_receiver(self, member, server, stream_id, password, resumes):
        stream = self._find_own_stream(member)
        if stream is None or stream.id != stream_id or find_volume_group(member.state, "data").failover is not None:
            raise VolumeUnreachable("it does not know this WAL stream, or the writer counts as lost")
        assert server.machine.name == find_volume_group(member.state, "data").writer, "a former writer feeds the stream"
        if resumes and stream_id not in self.folders:
            raise VolumeUnreachable("its received WAL is missing")
        await trio.sleep(self.start_s)
        await self.wait_awake()
        is_cut = frozenset((self.name, server.machine.name)) in self._network.cuts
        if is_cut or not server.is_running or server.admitted != password:
            raise VolumeUnreachable("it cannot log in")
        self.folders.setdefault(stream_id, Folder(stream.epoch, len(server.data.wal)))
        server.connection = self.receivers[stream_id] = Connection(stream_id, self)

    async def _list_whole(self, member):
        stream = self._find_own_stream(member)
        return ["db"] if stream is not None and stream.id in self.folders else []

    async def _trim(self, stream_id, position):
        with suppress(KeyError):
            folder = self.folders[stream_id]
            covered = max(0, min(position // RECORD_BYTES, folder.end) - folder.start)
            folder.start, folder.commits = folder.start + covered, folder.commits[covered:]

    async def _clean(self, member):
        """The product keeps the WAL of an ended stream longer, but only for a person's promotion."""
        while True:
            await member.watch.wait_past_index(member.index)
            stream = self._find_own_stream(member)
            for stream_id in [key for key in self.folders if stream is None or key != stream.id]:
                del self.folders[stream_id]
                self.receivers.pop(stream_id, None)

    async def _prepare(self, member, request):
        names = await super()._prepare(member, request)
        group, stream = member.state.volume_groups[request.group], self._find_own_stream(member)
        if group.failover is None:
            return names
        self.receivers.clear()
        if not group.failover.ordered and stream is not None and stream.is_confirmed and stream.id not in self.folders:
            raise VolumeUnreachable("it has lost the last commits")
        data, epoch = self.disk[names["data"]] or Data(), self.held[group.keys["data"]].epoch
        for folder in self.folders.values():
            # A replay ends at the first gap.
            if folder.epoch == epoch and folder.start <= len(data.wal):
                data = replace(data, wal=(*data.wal, *folder.commits[len(data.wal) - folder.start :]))
        self.disk |= dict.fromkeys(names.values(), data)
        return names
