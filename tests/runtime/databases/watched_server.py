"""A real PostgreSQL under the product's `ServerSupervisor`, with the real state machine and `pg_receivewal`, without
Docker.

The "container" is a mount namespace with a root directory of its own. The mirror's rounds are not modelled.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import trio
from msgspec.structs import replace

from consensus.model.alert import AlertKind
from runtime.databases.config_files import ROLE
from runtime.databases.peer_calls import RECEIVE
from runtime.databases.server import STREAM_SLOTS
from runtime.databases.supervisor import ServerSupervisor, SupervisorDeps
from runtime.databases.sync_replication import make_standby_name
from runtime.engine.base import ContainerState
from runtime.engine.errors import EngineUnavailable
from runtime.tasks.container_spec import MARKER_DIRECTORY
from runtime.volumes.results import VolumeError
from tests.consensus.apply.test_database_reports import OLD_PATH, make_database_cluster
from tests.consensus.making import running

DATA = OLD_PATH
AS_SERVER = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
PASSWORD = "first"
WAIT_S = 25.0


def make_template(programs, folder):
    """Return a data directory as the official image makes it, with a table, and a role and a database of an app."""
    folder.chmod(0o777)
    data = folder / "data"
    options = ("-U", "postgres", "--auth=trust", "--no-sync", "--locale=C", "--wal-segsize=1")
    subprocess.run([*AS_SERVER, programs / "initdb", "-D", data, *options], check=True, capture_output=True, cwd="/")
    statements = (
        f"ALTER ROLE postgres PASSWORD '{PASSWORD}'\nCREATE ROLE app LOGIN\nCREATE TABLE numbers (n int)\n"
        "GRANT ALL ON numbers TO app\n"
    )
    single = [*AS_SERVER, programs / "postgres", "--single", "-F", "-D", data, "postgres"]
    subprocess.run(single, input=statements.encode(), check=True, capture_output=True, cwd="/")
    (data / "pg_hba.conf").write_text("local all all trust\nhost all all all trust\n")
    with (data / "postgresql.conf").open("a") as file:
        # The second address stands for the container's. This machine lacks it, so the server only warns.
        file.write("listen_addresses = '127.0.0.1,192.0.2.1'\nunix_socket_directories = '/tmp'\n")
        file.write("shared_buffers = 4MB\ndynamic_shared_memory_type = sysv\n")
    return data


class _Exec:
    def __init__(self, process, nursery):
        self._process = process
        self._send, self._output = trio.open_memory_channel(100)
        nursery.start_soon(self._read)

    async def _read(self):
        async def pass_on(name):
            async for data in getattr(self._process, name):
                await self._send.send((name, bytes(data)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(pass_on, "stdout")
            nursery.start_soon(pass_on, "stderr")
        await self._send.send(("stdout", b""))

    async def send(self, data):
        # The reader learns why.
        with suppress(trio.BrokenResourceError):
            await self._process.stdin.send_all(data)

    async def receive(self):
        return await self._output.receive()


class WatchedServer:
    """Plays the engine, the mirror and the users.

    Attributes:
        volume: the directory that the container has at `DATA`. It also has `other` at /other.
        arguments, env, mounts: of the next container. `mounts` are arguments of `mount`, with targets below $ROOT.
    """

    def __init__(self, programs, template, folder, nursery):
        self.site, self.volume, self.other = make_database_cluster(), folder / "volume", folder / "other"
        self.site.report(replace(running(), ip_address="127.0.0.1"), self.site.tasks("db")[0].id)
        self.arguments, self.mounts, self.has_engine = [], [], True
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        self.env = {"PATH": f"{programs}:{os.defpath}:/usr/sbin", "PGDATA": DATA, "PGPORT": str(self.port)}
        self.env["POSTGRES_PASSWORD"] = PASSWORD
        self.receiver, self.watch, self._server = None, None, None
        self._programs, self._folder, self._nursery = programs, folder, nursery
        self._watching, self._has_stopped_watching = trio.CancelScope(), None
        subprocess.run(["cp", "-a", template, self.volume], check=True)
        self.other.mkdir()
        shutil.chown(self.other, 65534, 65534)

    # -- the container and the daemon

    def start(self):
        self.start_server()
        self.start_daemon()

    def start_server(self):
        # The programs of conda-forge look for their files where they were installed.
        libraries = re.findall(rb"\0(/[^\0 ]+)/share/zoneinfo(?=\0)", (self._programs / "postgres").read_bytes())
        shared = {"/usr", "/etc", "/dev", "/proc", str(self._programs.parent), *map(os.fsdecode, libraries)}
        mounts = [
            # First, because the programs may be below /tmp.
            *(f"-t tmpfs none $ROOT{path}" for path in ("/tmp", MARKER_DIRECTORY)),
            *(f"--rbind {path} $ROOT{path}" for path in sorted(shared)),
            f"--bind {self.volume} $ROOT{DATA}",
            f"--bind {self.other} $ROOT/other",
            *self.mounts,
        ]
        script = [
            f"ROOT={self._folder}/root",
            "mount --mkdir -t tmpfs -o mode=755 none $ROOT",
            "cp -d /bin /sbin /lib* $ROOT",
            *(f"mount --mkdir {each}" for each in mounts),
            f"exec chroot $ROOT {shlex.join([*AS_SERVER, 'postgres', *self.arguments])}",
        ]
        with (self._folder / "log").open("ab") as log:
            command = ["unshare", "--mount", "sh", "-ec", "\n".join(script)]
            self._server = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        self._started_s = time.time()

    def start_daemon(self):
        [task], link = self.site.tasks("db"), SimpleNamespace(problem="", delivered=None)

        async def deliver():
            await trio.lowlevel.checkpoint()

        def find_link(*_):
            link.deliver, link.delivered = deliver, SimpleNamespace(at_s=trio.current_time())
            return link

        async def propose(command):
            await trio.lowlevel.checkpoint()
            return SimpleNamespace(outcome=self.site(command))

        async def locate_volume(name):
            await trio.lowlevel.checkpoint()
            return SimpleNamespace(path=self.volume)

        deps = SupervisorDeps(
            fsm=self.site.fsm,
            proposer=SimpleNamespace(propose=propose),
            nodes=SimpleNamespace(node_id="n1", call=self._call),
            engine=self,
            open_archive=None,
            find_link=find_link,
            is_unfenced=lambda: False,
            locate_volume=locate_volume,
        )
        self.watch = ServerSupervisor(task, self.site.state.resolve_task_spec(task), "no-container", deps)
        self._watching, self._has_stopped_watching = trio.CancelScope(), trio.Event()
        self._nursery.start_soon(self._run_watch)

    async def _run_watch(self):
        with self._watching:
            await self.watch.run()
        self._has_stopped_watching.set()

    async def stop_daemon(self):
        self._watching.cancel()
        await self._has_stopped_watching.wait()

    async def stop_server(self):
        # A clean shutdown waits for the receiver.
        await self.kill_receiver()
        self._server.send_signal(signal.SIGINT)
        await trio.to_thread.run_sync(self._server.wait)

    async def stop(self):
        await self.stop_daemon()
        await self.stop_server()

    async def restart(self):
        """Restart the container of the same replica, which keeps its confirmation."""
        await self.stop()
        self.start()

    async def inspect(self, engine_id):
        await self.ping()
        times = {"created_at_s": self._started_s, "started_at_s": self._started_s}
        names = {"engine_id": engine_id, "name": "db", "image": "postgres", "labels": {}}
        return ContainerState(**names, **times, status="running", pid=self._server.pid)

    async def ping(self):
        await trio.lowlevel.checkpoint()
        if not self.has_engine:
            raise EngineUnavailable("the engine is down")

    @asynccontextmanager
    async def exec_stream(self, engine_id, command, env):
        await self.ping()
        enter = ["nsenter", "-t", str(self._server.pid), "--mount", "--root", "--wdns=/"]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = await trio.lowlevel.open_process([*enter, *command], env=self.env | (env or {}), **pipes)
        try:
            async with trio.open_nursery() as nursery:
                yield _Exec(process, nursery)
                nursery.cancel_scope.cancel()
        finally:
            await _end(process)

    # -- the mirror

    async def _call(self, node_id, service, request):
        if service is not RECEIVE:
            return
        await self.kill_receiver()
        folder = self._folder / f"wal-{request.stream}"
        folder.mkdir(exist_ok=True)
        login = f"host=127.0.0.1 port={request.port} user={ROLE} password={request.password}"
        options = ["--synchronous", "--no-loop", "--verbose", "--status-interval=1", "--no-password", "-D", folder]
        options += [
            f"--slot={STREAM_SLOTS}{request.stream}",
            "-d",
            f"{login} application_name={make_standby_name(request.stream)}",
        ]
        command = [self._programs / "pg_receivewal", *options]
        self.receiver = process = await trio.lowlevel.open_process(command, stderr=subprocess.PIPE)
        output = b""
        while b"starting log streaming" not in output:
            if not (more := await process.stderr.receive_some()):
                raise VolumeError(" ".join(output.decode().split()))
            output += more

    async def kill_receiver(self):
        if (process := self.receiver) is not None:
            self.receiver = None
            await _end(process)

    # -- the users

    async def ask(self, *statements, user="postgres", database="postgres"):
        """Run statements in one session over TCP, as soon as the server takes one, and return their rows."""
        command = [*self._list_psql(user, database), *(word for each in statements for word in ("-c", each))]
        run = partial(trio.run_process, command, capture_stdout=True, capture_stderr=True, check=False)
        with trio.move_on_after(WAIT_S):
            while (done := await run()).returncode == 2:  # noqa: ASYNC110
                await trio.sleep(0.1)
            assert done.returncode == 0, done.stderr
            return done.stdout.decode().split()
        raise AssertionError(f"{statements} is blocked: {self.describe()}")

    @asynccontextmanager
    async def hold_session(self, user):
        command = self._list_psql(user, "postgres")
        process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            await process.stdin.send_all(b"SELECT 1;\n")
            assert await process.stdout.receive_some()
            yield
        finally:
            await _end(process)

    def _list_psql(self, user, database):
        # The socket is in the container's /tmp.
        host = f"/proc/{self._server.pid}/root/tmp" if "listen_addresses=" in self.arguments else "127.0.0.1"
        login = f"host={host} port={self.port} user={user} dbname={database}"
        return [self._programs / "psql", "-XwqAt", "-v", "ON_ERROR_STOP=1", login]

    async def commit(self, *before, user="app"):
        await self.ask(*before, "INSERT INTO numbers VALUES (1)", user=user)

    async def reload(self):
        await self.ask("SELECT pg_reload_conf()")

    def append(self, name, text):
        with (self.volume / name).open("a") as file:
            file.write(f"{text}\n")

    # -- observations

    def find_alert(self, kind=AlertKind.COMMITS_UNCONFIRMED):
        return self.site.state.alerts.get(kind.get_lifecycle_id("db"))

    def describe(self):
        log = (self._folder / "log").read_text()[-1500:]
        return f"{self.watch.status}, {self.site.row.stream}, {list(self.site.state.alerts.values())}\n{log}"

    async def wait_for(self, condition):
        with trio.move_on_after(WAIT_S):
            while not condition():  # noqa: ASYNC110
                await trio.sleep(0.02)
            return
        raise AssertionError(self.describe())

    async def wait_observed(self):
        """Return when the daemon has begun and finished another look at the server."""
        for _ in range(2):
            before = self.watch._confirmation.status
            await self.wait_for(lambda before=before: self.watch._confirmation.status is not before)

    async def wait_alert(self, text, kind=AlertKind.COMMITS_UNCONFIRMED):
        await self.wait_for(lambda: (alert := self.find_alert(kind)) is not None and text in alert.message)
        return self.find_alert(kind)

    async def wait_synchronous(self):
        await self.wait_for(
            lambda: self.watch.status.commits == "confirmed" and self.site.confirmer and not self.find_alert()
        )

    async def check_withdrawn(self, cause):
        """No failover counts on the server, its commits go on, and an alert has the text `cause`."""
        await self.commit()
        await self.wait_for(lambda: self.watch.status.commits == "alone")
        await self.wait_alert(cause)
        assert not self.site.confirmer

    async def check_guarantee(self):
        """A commit waits for the receiver, and for nothing else."""
        await self.wait_synchronous()
        self.receiver.send_signal(signal.SIGSTOP)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.commit)
            with trio.fail_after(WAIT_S):
                while not await self.ask("SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'"):
                    assert nursery.child_tasks, "the commit has not waited"
            self.receiver.send_signal(signal.SIGCONT)


async def _end(process):
    process.kill()
    with trio.CancelScope(shield=True):
        await process.wait()
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            await pipe.aclose()


@asynccontextmanager
async def open_watched_server(programs: Path, template: Path, folder: Path):
    """Yield a server that has not started."""
    async with trio.open_nursery() as nursery:
        server = WatchedServer(programs, template, folder, nursery)
        try:
            yield server
        finally:
            if server.watch is not None:
                with trio.CancelScope(shield=True):
                    await server.stop()
