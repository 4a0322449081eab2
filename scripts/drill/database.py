"""A PostgreSQL with numbered rows, on a volume with copies, in a namespace of its own."""

import secrets
from collections.abc import Callable
from contextlib import closing
from typing import Any

from scripts.drill.postgres import Connection, Refused
from scripts.drill.writers import Session

Api = Callable[[str, str, dict[str, Any] | None], Any]
"""Sends a method, a path below /api and a body to the cluster, and returns the answer's `data`. Raises ApiFailed."""

_SCHEMA = """
CREATE EXTENSION IF NOT EXISTS amcheck;
CREATE TABLE IF NOT EXISTS numbers (n bigint PRIMARY KEY, filler text DEFAULT repeat('x', 200));
CREATE TABLE IF NOT EXISTS total AS SELECT 0::bigint AS sum
"""
_CHECK = """
SELECT relname || ': ' || msg FROM pg_class, verify_heapam(oid) WHERE relname IN ('numbers', 'total');
SELECT 'index' WHERE bt_index_check('numbers_pkey', heapallindexed => true)::text <> '';
SELECT 'a transaction is there in part' FROM total WHERE sum <> (SELECT coalesce(sum(n), 0) FROM numbers)
"""
_CONNECT_S, _WRITE_S, _READ_S = 1.0, 3.0, 120.0


class ApiFailed(Exception):
    """The cluster has refused a request, or did not answer."""


class Rows:
    """A session with the table of numbers. All methods raise OSError and Refused."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def insert(self, number: int) -> str:
        """Commit a row, and return the node of the server. The sum in a second table shows torn transactions."""
        change = f"INSERT INTO numbers VALUES ({number}); UPDATE total SET sum = sum + {number}"
        return self._connection.query(f"{change}; SHOW cluster_name")[0]

    def close(self) -> None:
        self._connection.close()


class Database:
    """The app `db` with the volume `data`, which all nodes publish at `port`. Nothing is created before `deploy`.

    Attributes:
        is_managed: the app has `database: postgres`, so that a second machine confirms each commit.
    """

    container_port = 5432
    data_path = "/var/lib/postgresql/data"
    schema = _SCHEMA
    check_query = _CHECK

    def __init__(self, api: Api, *, image: str, port: int, is_managed: bool = False) -> None:
        self.is_managed = is_managed
        self.namespace = f"drill-{secrets.token_hex(4)}"
        self.port = port
        self.password = secrets.token_urlsafe(24)
        self._api = api
        self._image = image
        self._created: list[str] = []

    def deploy(self, **volume: Any) -> None:
        """Create the volume with the fields `volume`, and its app. Raises ApiFailed."""
        self._create("/volumes/create", "/volumes", {"name": "data", **volume})
        self._create("/security/secrets/create", "/security/secrets", {"name": "password", "value": self.password})
        ports = [{"container_port": self.container_port, "host_port": self.port}]
        app = {"name": "db", "image": self._image, "ports": ports, "env_fields": {"NODE": "node"}}
        if self.is_managed:
            app["database"] = "postgres"
        volumes = [{"name": "data", "mount_path": self.data_path}]
        self._create("/deploy", "/apps", {**app, "volumes": volumes, **self.describe_container()})

    def describe_container(self) -> dict[str, Any]:
        return {
            "args": ["postgres", "-c", "cluster_name=$(NODE)"],
            "env": {"PGDATA": self.data_path, "POSTGRES_INITDB_ARGS": "--data-checksums"},
            "secrets": [{"name": "password", "env": "POSTGRES_PASSWORD"}],
            # From version 18 on, the image declares another path, whose volume would outlast the drill.
            "image_volumes": "discard",
        }

    def remove(self) -> None:
        """Delete what `deploy` has created, and the kept copies of its volume. Raises ApiFailed."""
        while self._created:
            # The app's container may still be stopping.
            force = "&force=true" if self._created[-1].startswith("/volumes/") else ""
            self._api("DELETE", f"{self._created[-1]}?namespace={self.namespace}{force}", None)
            self._created.pop()
        for copy in self.list_kept_copies():
            self.call("DELETE", f"/kept-copies/{copy['id']}")

    def call(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        """Send a request about an object in the database's namespace."""
        return self._api(method, f"{path}?namespace={self.namespace}", body)

    def read_replication(self) -> dict[str, Any]:
        """Return the state of the volume's copies; empty while it has none."""
        return self.call("GET", "/volumes/data")["replication"] or {}

    def find_confirmer(self) -> str | None:
        """Return the node that confirms the commits of a managed database; None while a fail-over could lose some."""
        state = self.call("GET", "/databases/db")
        return state["confirmed_by"] if state["protection"] == "synchronous" else None

    def list_kept_copies(self) -> list[dict[str, Any]]:
        copies = self.call("GET", "/kept-copies")["kept_copies"]
        return [copy for copy in copies if copy["namespace"] == self.namespace]

    def create_tables(self, address: str) -> None:
        self.query(address, self.schema)

    def connect(self, address: str, port: int | None = None) -> Session:
        """Return a session that gives up soon, for constant writes. Raises OSError and Refused."""
        return Rows(self._open(address, port or self.port, _WRITE_S))

    def read_numbers(self, address: str) -> set[int]:
        return set(map(int, self.query(address, "SELECT n FROM numbers")))

    def check(self, address: str) -> list[str]:
        """Return what the database finds wrong with its tables and its index. Raises OSError."""
        try:
            return self.query(address, self.check_query)
        except Refused as error:
            return [str(error)]

    def query(self, address: str, text: str) -> list[str]:
        """Return the first column of a query's rows. Raises OSError and Refused."""
        with closing(self._open(address, self.port, _READ_S)) as connection:
            return connection.query(text)

    def _open(self, address: str, port: int, timeout_s: float) -> Connection:
        return Connection(address, port, password=self.password, timeout_s=timeout_s, connect_s=_CONNECT_S)

    def _create(self, path: str, collection: str, body: dict[str, Any]) -> None:
        self._api("POST", path, {**body, "namespace": self.namespace})
        self._created.append(f"{collection}/{body['name']}")
