"""Three hosts with databases on volumes with copies, under constant writes, for tests and for the benchmark.

with open_site(folder) as site:
    load = site.start(site.make_postgres(), node=2, copies=2)
    site.cut_power(2)
    load.wait_rows(but=2)
    load.settle("power cut")
"""

import ctypes
import errno
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import httpx2

from scripts.drill.database import ApiFailed, Database
from scripts.drill.postgres import Refused
from scripts.drill.tally import Tally, count
from scripts.drill.writers import Session, Writers
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.sqlite_database import SQLITE_IMAGE, SqliteDatabase, sqlite_archive
from tests.lab.lab import Lab
from tests.support.leaders import wait_all_voting
from tests.support.postgres import find_postgres
from tests.support.program_images import POSTGRES_IMAGE, postgres_archive
from tests.support.waiting import wait_until

WAIT_S = 180.0
NOT_YET = (ApiFailed, OSError, Refused)
_CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def why_no_databases() -> str | None:
    """Why the databases' images cannot be made on this machine; None if they can."""
    if find_postgres() is None or shutil.which("sqlite3", path="/usr/bin") is None:
        return "PostgreSQL or SQLite is not installed (Debian: apt-get install postgresql sqlite3)"
    return None


@contextmanager
def open_site(
    folder: Path,
    *,
    options: Sequence[str] = (),
    disk_bytes: int | None = None,
    rate_limited: bool = False,
    archives: Sequence[bytes] = (),
    hosts: int = 3,
) -> Iterator[Site]:
    """Start a lab with a cluster, whose hosts have the images in `archives`, by default those of both databases.

    With `disk_bytes`, each data directory is a file system of that size in memory.
    """
    with ExitStack() as stack:
        stack.callback(remove_pools, folder)
        lab = stack.enter_context(Lab(hosts))
        for archive in archives or (postgres_archive(), sqlite_archive()):
            for host in lab.hosts:
                host.engine.load_image(archive)
        cluster = LabCluster(lab, data_dir=folder, options=options, rate_limited=rate_limited)
        for node in map(cluster.node, cluster.numbers) if disk_bytes else ():
            node.host.exec(
                "mount", "--mkdir", "-t", "tmpfs", "-o", f"size={disk_bytes},mode=700", "disk", str(node.data_dir)
            )
        stack.enter_context(cluster)
        wait_all_voting(cluster)
        yield Site(cluster, stack)


def remove_pools(folder: Path) -> None:
    """pytest keeps the folders of its last runs, and pools have gigabytes."""
    for file in folder.glob("*/*/pool.img"):
        file.unlink()


def fill(directory: Path) -> Path:
    """Take all free space of a file system, and return the file that has it."""
    file = directory / "ballast"
    with file.open("ab", buffering=0) as ballast:
        size = 1 << 28
        while size >= 4096:
            try:
                os.posix_fallocate(ballast.fileno(), file.stat().st_size, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                size //= 2
    return file


def enter_netns(name: str | Path) -> None:
    """Move the calling thread, and no other, into the network namespace with a name or an absolute path."""
    with Path("/run/netns", name).open() as namespace:
        if _libc.setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


class Site:
    """
    Attributes:
        away: the numbers of the nodes that get no requests to the API.
    """

    def __init__(self, cluster: LabCluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.away: set[int] = set()
        self._stack = stack
        self._next_port = 15432

    @property
    def door(self) -> int:
        """A node that is not away."""
        return min(set(self.cluster.numbers) - self.away)

    @property
    def address(self) -> str:
        return self.cluster.node(self.door).address

    def call(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        try:
            with self.cluster.client(self.door, timeout_s=60) as client:
                while (answer := client.request(method, f"/api{path}", json=body)).status_code == 429:
                    time.sleep(float(answer.headers["Retry-After"]))
        except httpx2.TransportError as error:
            raise ApiFailed(f"{method} {path}: {error!r}") from error
        if answer.status_code >= 300:
            raise ApiFailed(f"{method} {path}: {answer.text}")
        return answer.json()["data"]

    def take_port(self) -> int:
        self._next_port += 1
        return self._next_port

    def make_postgres(self) -> Database:
        return Database(self.call, image=POSTGRES_IMAGE, port=self.take_port())

    def make_sqlite(self) -> Database:
        return SqliteDatabase(self.call, image=SQLITE_IMAGE, port=self.take_port())

    def deploy(self, database: Database, *, node: int, **volume: Any) -> None:
        """Deploy a database with its volume on a node, and wait until it answers."""
        database.deploy(node=self.cluster.node(node).name, **volume)

        def create() -> bool:
            database.create_tables(self.address)
            return True

        wait_until(create, WAIT_S, partial(self.describe, database), poll_s=0.3, errors=NOT_YET)

    def start(self, database: Database, *, node: int, **volume: Any) -> Load:
        """Deploy a database, and write to it until the site ends."""
        self.deploy(database, node=node, **volume)
        load = Load(self, database)
        self._stack.enter_context(load.writers)
        return load

    def describe(self, database: Database) -> str:
        """The state of a database, for the message of a timeout."""
        containers = database.call("GET", "/containers")["containers"]
        states = [(each["node_id"], each["status"], each["message"]) for each in containers]
        return f"{database.namespace}, with the containers {states} and the copies {database.read_replication()}"

    def wait_protected(self, database: Database, writer: int | None = None) -> dict[str, Any]:
        """Wait until the volume has all copies and would fail over automatically, and return their state."""

        def read() -> dict[str, Any]:
            found = database.read_replication()
            is_ready = found and found["ready"] >= found["wanted"] and found["auto_failover"] and not found["move"]
            return found if is_ready and writer in (None, self.cluster.number_of(found["writer"])) else {}

        return wait_until(read, WAIT_S, lambda: f"all copies of {self.describe(database)}", poll_s=0.5, errors=NOT_YET)

    def find_container(self, database: Database) -> tuple[int, dict[str, Any]]:
        """Return the node of the database's running container, and the container as the API lists it."""

        def find() -> dict[str, Any] | None:
            containers = database.call("GET", "/containers")["containers"]
            return next((each for each in containers if (each["app"], each["status"]) == ("db", "running")), None)

        container = wait_until(find, WAIT_S, partial(self.describe, database), poll_s=0.3, errors=NOT_YET)
        return self.cluster.number_of(container["node_id"]), container

    def find_root(self, database: Database) -> Path:
        """Return the root directory of the database's container, as this process reaches it."""
        number, container = self.find_container(database)
        node = self.cluster.node(number)
        return self.reach(number, Path(f"/proc/{node.inspect(container['engine_id'])['State']['Pid']}/root"))

    def find_data(self, database: Database) -> Path:
        return self.find_root(database) / database.data_path.lstrip("/")

    def find_pool(self, number: int) -> Path:
        return self.reach(number, self.cluster.node(number).data_dir / "pool/root")

    def reach(self, number: int, path: Path) -> Path:
        """Return the path by which this process sees a path of a host, with that host's mounts."""
        return Path(f"/proc/{self.cluster.node(number).host.init_pid()}/root{path}")

    def cut_power(self, number: int) -> None:
        """Turn a host off, so that its pool loses what was not written."""
        self.away.add(number)
        node = self.cluster.node(number)
        node.host.pause("host")
        node.host.cut_power(node.data_dir)

    def boot(self, number: int) -> None:
        self.cluster.restart_host(number)

    def power_on(self, *numbers: int) -> None:
        for number in numbers:
            self.boot(number)
        self.wait_all_nodes_ready()

    def wait_all_nodes_ready(self) -> None:
        self.cluster.wait_ready(self.cluster.numbers)
        self.away.clear()


@dataclass(frozen=True)
class Outcome:
    """`failover` is the volume's `last_failover`, if it has failed over since the previous outcome."""

    tally: Tally
    failover: dict[str, Any] | None


class Load:
    """Writes to a database through each node's published port, and from a host straight to the container there."""

    def __init__(self, site: Site, database: Database) -> None:
        self.database = database
        self.name = "SQLite" if isinstance(database, SqliteDatabase) else "PostgreSQL"
        self._site = site
        self._settled = 0
        self._failover: dict[str, Any] | None = None
        self._beside: tuple[int, str] | None = None
        self._rows_beside = 0
        routes: list[Callable[[], Session]] = [partial(database.connect, node.address) for node in site.cluster.nodes]
        self.writers = Writers([*routes, self._connect_locally])

    def start_local_client(self) -> int:
        """Point the client on the writer's own host at its container, and return that host once it has stored rows.

        No fault of the network between hosts comes between the two, so only the fence can silence that container.
        """
        number, container = self._site.find_container(self.database)
        self._beside, before = (number, container["ip_address"]), self._rows_beside
        wait_until(lambda: self._rows_beside > before + 10, WAIT_S, lambda: f"rows from host {number}: {self._state()}")
        return number

    def wait_rows(self, rows: int = 100, *, but: int | None = None) -> int:
        """Wait for more rows from a node other than `but`, and return that node."""
        acks, start = self.writers.acks, len(self.writers.acks)
        former = "" if but is None else self._site.cluster.node(but).name

        def list_nodes() -> list[str]:
            nodes = [ack.node for ack in acks[start:] if ack.node != former]
            return nodes if len(nodes) >= rows else []

        nodes = wait_until(list_nodes, WAIT_S, lambda: f"{rows} rows: {self._state()}", poll_s=0.2)
        return self._site.cluster.number_of(nodes[-1])

    def settle(self, what: str, *, died: bool = False, is_ordered: bool = False) -> Outcome:
        """Check the promises for the rows since the last call, and print the figures.

        `died`: the writer stopped at once, so that no more than the reported lag may be lost. A managed database
        loses nothing, unless its failover `is_ordered`.
        """
        acks = self.writers.acks[self._settled :]
        self._settled += len(acks) - 1
        address = self._site.address
        stored = wait_until(partial(self.database.read_numbers, address), WAIT_S, "the rows", errors=NOT_YET)
        tally = count(acks, stored)
        failover = self.database.read_replication().get("last_failover")
        if failover is None or failover == self._failover:
            failover, allowed_s, reported = None, 0.0, "no failover"
        else:
            self._failover, allowed_s = failover, failover["lag_s" if died else "most_lost_s"]
            reported = f"reported lag {failover['lag_s']:.1f} s, at most {failover['most_lost_s']:.1f} s"
        lost = f"{len(tally.lost)} of {tally.acknowledged} rows lost ({tally.lost_s:.1f} s)"
        print(f"{what}: {self.name}: gap {tally.gap_s:.1f} s, {lost}, {reported}", flush=True)
        allowed_s = 0.0 if self.database.is_managed and not is_ordered else allowed_s
        assert not tally.list_problems(allowed_s), (tally.list_problems(allowed_s), failover)
        assert not self.database.check(address)
        if failover is not None and tally.lost:
            # All hosts have this machine's clock.
            assert tally.lost[0].answered_s >= datetime.fromisoformat(failover["data_at"]).timestamp()
        return Outcome(tally, failover)

    def _state(self) -> str:
        return f"{self._site.describe(self.database)}; the clients' last error is {self.writers.last_error}"

    def _connect_locally(self) -> Session:
        if self._beside is None:
            raise ConnectionRefusedError("the client has no host yet")
        number, address = self._beside
        enter_netns(self._site.cluster.lab.switch.netns(number))
        return _CountingSession(self.database.connect(address, self.database.container_port), self._count_local_row)

    def _count_local_row(self) -> None:
        self._rows_beside += 1


@dataclass(frozen=True)
class _CountingSession:
    session: Session
    note_row: Callable[[], None]

    def insert(self, number: int) -> str:
        node = self.session.insert(number)
        self.note_row()
        return node

    def close(self) -> None:
        self.session.close()
