"""The programs of the stack's containers, and the client that writes through them. Both report to the checks."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path, PurePath

import trio

from runtime import labels
from tests.sim.cluster.histories import migrations
from tests.sim.cluster.histories.availability import Availability
from tests.sim.cluster.histories.data import Ledger, check_writers
from tests.sim.cluster.histories.project import DATABASES, DEFAULT_PORT, STACK, WRONG
from tests.sim.cluster.histories.record import Container, Record
from tests.support.simulated.programs import Process, Program

_SHUTDOWN_S = 1.0
"""A server takes this long to end, so a successor that does not wait for it overlaps with it."""
_REQUEST_PAUSE_S = 0.5
_NO_OP_S = 1.5
"""A migration with nothing left to do. Simulated time costs CPU."""
_RESET_S = 10.0
"""A migration whose database has ended fails when its connection is reset."""
_SCHEMA_FILE = "schema"
"""Holds the version that has migrated a database. Like Alembic, a migration fails on a newer one."""


class Site:
    """`can_reach` tells whether two nodes are connected."""

    def __init__(self, record: Record, can_reach: Callable[[int, int], bool]) -> None:
        self.ledger = Ledger(record)
        self.availability = Availability(record)
        self._record = record
        self._can_reach = can_reach

    @property
    def programs(self) -> dict[str, Program]:
        return {
            "db": self._run_db,
            "web": self._run_web,
            "migrate": self._run_migration,
            "worker": lambda process: process.serve(),
            "redis-server": self._run_added,
            "postgres": self._run_added,
        }

    async def keep_writing(self) -> None:
        while True:
            await self.send_request()
            await trio.sleep(_REQUEST_PAUSE_S)

    async def send_request(self) -> None:
        self._check_writers()
        webs = [each for each in self._record.list_running("web") if each.responds]
        databases = [each for each in self._record.list_running("db") if each.responds]
        reached = [db for db in databases if any(self._can_reach(web.node, db.node) for web in webs)]
        if reached:
            self.ledger.write(reached[-1])
        for added in (each for each in self._record.list_added() if each.responds):
            if any(self._can_reach(web.node, added.node) for web in webs):
                self.ledger.write(added)
        self.availability.observe(is_serving=bool(reached))

    def _check_writers(self) -> None:
        running = [each for each in self._record.containers if each.role == "db" and each.is_running]
        running += [each for each in self._record.added if each.is_running]
        check_writers(self._record, [db for db in running if not (db.process.is_fenced or db.process.is_frozen)])

    async def _run_db(self, process: Process) -> int:
        async with self._track(process) as db:
            self._check_writers()
            if db.namespace == STACK:
                self.ledger.read(db)
            db.is_serving = True
            await trio.sleep_forever()
        return 0

    async def _run_added(self, process: Process) -> int:
        """An added database. It takes the password in its secret at each start."""
        record, environment = self._record, process.read_environment()
        ((mount, volume),) = process.volumes.items()
        namespace, _, service = process.spec.labels[labels.APP].partition("/")
        if not (path := PurePath(environment.get("PGDATA", mount))).is_relative_to(mount):
            record.fail("data-stays", f"{service} keeps its data in {path}, outside its volume at {mount}")
            return 1
        db = Container(
            "added", 0, namespace, service, process.node, "", f"{service}-data", process, trio.current_time()
        )
        db.data_path = volume / path.relative_to(mount)
        db.folder.mkdir(parents=True, exist_ok=True)
        password = environment.get("POSTGRES_PASSWORD") or environment["REDISCLI_AUTH"]
        record.database_passwords[namespace, service] = password
        record.added.append(db)
        record.note(f"{namespace}: {db} starts")
        self._check_writers()
        if namespace == STACK:
            self.ledger.read(db)
        db.is_serving = True
        try:
            return await process.serve()
        finally:
            db.is_serving, db.ended_s = False, trio.current_time()
            record.note(f"{namespace}: {db} is stopped")

    async def _run_web(self, process: Process) -> int:
        async with self._track(process) as web:
            if error := _find_start_error(process):
                process.print(error, "stderr")
                web.exit_code = 1
                return 1
            web.is_serving = True
            if port := process.port_map.get(int(process.read_environment()["PORT"] or DEFAULT_PORT)):
                await trio.serve_tcp(lambda stream: stream.aclose(), port, host=process.address)
            await trio.sleep_forever()
        return 0

    async def _run_migration(self, process: Process) -> int:
        async with self._track(process) as migration:
            if migration.namespace == STACK:
                migrations.check_start(self._record, migration)
            runs = [each for each in self._record.containers if each.role == "migrate"]
            is_applied = any((each.version, each.exit_code) == (migration.version, 0) for each in runs)
            is_brief = is_applied or migration.version == 1 or trio.current_time() > self._record.closing_s
            databases = self._record.list_running("db", migration.namespace)
            # A database that is shutting down takes no connections, so its successor gets them.
            databases = [each for each in databases if each.is_serving] or databases
            schemas = self._list_added_postgres(migration) or databases
            if (schema := max(map(_read_schema, schemas), default=0)) > migration.version:
                self._record.note(f"{migration} refuses the schema of version {schema}")
                migration.is_refused = True
                migrations.check_old_code(self._record, migration, schema)
                await trio.sleep(_NO_OP_S)
                migration.exit_code = 1
                return 1
            await trio.sleep(_NO_OP_S if is_brief else float(process.argv[2]))
            is_cut_off = not all(each.is_running for each in databases)
            await trio.sleep(_RESET_S * is_cut_off)
            migration.exit_code = 1 if is_cut_off else int(process.argv[3])
            for db in (each for each in schemas if each.folder.is_dir() and not migration.exit_code):
                (db.folder / _SCHEMA_FILE).write_text(str(migration.version))
        return migration.exit_code

    def _list_added_postgres(self, migration: Container) -> list[Container]:
        """Return the newest container of the added database to which DATABASE_URL points, if it is set."""
        if DATABASES["pg"].variable not in migration.process.read_environment():
            return []
        return [each for each in self._record.added if (each.namespace, each.service) == (migration.namespace, "pg")][
            -1:
        ]

    @asynccontextmanager
    async def _track(self, process: Process) -> AsyncIterator[Container]:
        record, container = self._record, _identify(process)
        record.containers.append(container)
        record.note(f"{container.namespace}: {container} starts")
        try:
            yield container
        finally:
            was_serving, container.is_serving = container.is_serving, False
            if container.exit_code is None and container.namespace == STACK:
                migrations.check_stop(record, container)
                if container.role == "web" and was_serving:
                    self.availability.check_stop(container)
            if container.exit_code is None and not process.ended.is_set():
                with trio.move_on_after(_SHUTDOWN_S) as shutdown:
                    shutdown.shield = True
                    await process.ended.wait()
            container.ended_s = trio.current_time()
            result = "is stopped" if container.exit_code is None else f"exits with {container.exit_code}"
            record.note(f"{container.namespace}: {container} {result}")


def _read_schema(db: Container) -> int:
    file = db.folder / _SCHEMA_FILE
    return int(file.read_text()) if file.exists() else 0


def _find_start_error(web: Process) -> str:
    """Return the last line of the traceback with which `web` exits; "" if it starts."""
    environment = web.read_environment()
    if web.argv[2] == "broken":
        return "SyntaxError: invalid syntax"
    for name in (name for name in ("FLAVOR", "KEY") if environment[name] == WRONG):
        return f"ValueError: invalid value for {name}"
    if web.argv[2] == "needy" and not environment["KEY"]:
        return "KeyError: 'KEY'"
    has_url = any(each.variable in environment for each in DATABASES.values())
    return "KeyError: 'REDIS_URL'" if web.argv[2] == "needy" and not has_url else ""


def _identify(process: Process) -> Container:
    role, version, *arguments = process.argv
    namespace, _, service = process.spec.labels[labels.APP].partition("/")
    (secret,) = (Path(mount.source) for mount in process.spec.mounts if mount.target.startswith("/run/secrets"))
    return Container(
        role=role,
        version=int(version),
        namespace=namespace,
        service=service,
        node=process.node,
        password=(secret / "password" if secret.is_dir() else secret).read_text(),
        volume=arguments[0] if role == "db" else "",
        process=process,
        started_s=trio.current_time(),
    )
