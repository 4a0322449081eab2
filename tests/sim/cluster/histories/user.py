"""The administrator, who sees and changes the cluster only through its API."""

import itertools
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import httpx2
import trio

from tests.sim.cluster.histories.files import NEIGHBOURS
from tests.sim.cluster.histories.neighbours import Neighbours
from tests.sim.cluster.histories.project import MIGRATION_S, STACK, Project
from tests.sim.cluster.histories.record import Effect, Record
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.git_runs import MemoryRepository

_ATTEMPTS = 8
_TIMEOUT_S = 40.0
_TEMPORARY = (502, 503, 504)
_IN_NAMESPACE = ("/volumes", "/security", "/kept-copies", "/backup-schedules", "/cicd")


@dataclass(frozen=True)
class Response:
    """`status` is 0 if no node has responded. `data` is that of the JSON envelope, or else the bytes of the body."""

    status: int
    data: Any = None
    message: str = ""
    index: str = "0"

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


class User:
    """`project` is the version in the user's folder, and `departed` are the nodes that were told to leave.

    `commits` has the version of each commit in `repository`. Only a history with a `source` has `neighbours`.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        record: Record,
        client: httpx2.AsyncClient,
        repository: MemoryRepository | None = None,
    ) -> None:
        history = record.history
        self.cluster = cluster
        self.record = record
        self.project = Project(
            volume_kind=history.volume, migration_s=MIGRATION_S * history.has_migration, has_port=history.has_port
        )
        self.repository = repository or MemoryRepository()
        self.commits: dict[str, int] = {}
        self.departed: set[int] = set()
        self.neighbours: Neighbours | None = None
        self._client = client
        self._keys = itertools.count()
        self._epoch_s = time.time() - trio.current_time()

    async def request(
        self, method: str, path: str, body: Any = None, query: Mapping[str, Any] | None = None, *, token: str = ""
    ) -> Response:
        """Send a request, and repeat it at a working node while its result is unknown. `token` signs a webhook."""
        headers = {} if method == "GET" else {"Idempotency-Key": f"request-{next(self._keys)}"}
        headers |= {"X-Gitlab-Token": token} if token else {}
        content = {"content": body} if isinstance(body, bytes) else {"json": body}
        scope = {"namespace": STACK} if path.startswith(_IN_NAMESPACE) else {}
        params = {name: value for name, value in {**scope, **(query or {})}.items() if value is not None}
        for attempt in range(_ATTEMPTS):
            await trio.sleep(attempt)
            number = self.choose_node()
            url = f"{self.cluster.node(number).url}/api{path}"
            try:
                raw = await self._client.request(method, url, headers=headers, params=params, **content)
            except httpx2.TransportError as error:
                response = Response(0, message=repr(error))
                continue
            response = _decode(raw)
            if response.status == 500 and number in self._list_faulty():
                # A simulated daemon that is killed still closes its requests. A real one would be silent.
                response = Response(0, message=f"node {number} was killed")
                continue
            if response.status == 500:
                self.record.fail("no-server-error", f"{method} {path}: {response.message}")
            if response.status not in _TEMPORARY:
                break
        return response

    async def get(self, path: str, **query: Any) -> Any:
        """Return the data; None if there is none, or no node responds."""
        response = await self.request("GET", path, query=query)
        return response.data if response.is_ok else None

    async def list(self, path: str, **query: Any) -> list[Any]:
        data = await self.get(path, **query) or {}
        return next((each for each in data.values() if isinstance(each, list)), [])

    async def watch(self, path: str, has_ended: Callable[[Any], bool]) -> None:
        """Pass each state of an object to `has_ended` until that returns true. It gets None for a deleted object."""
        query = {"consistent": "true"}
        while True:
            response = await self.request("GET", path, query=query)
            if (response.is_ok or response.status == 404) and has_ended(response.data):
                return
            query = {"consistent": "true", "wait": response.index, "timeout": "5s"}
            await trio.sleep(0.2)

    async def find_node(self, role: str) -> int:
        """Return the node with this role: `data`, `web`, `migration`, `leader`, `spare` (not `data`), or a number.

        `files` is the node on which the first neighbour has last run, and `no-files` is another one.
        """
        if role in ("files", "no-files"):
            writer = self.neighbours and self.neighbours.ledger.find_last_writer(NEIGHBOURS[0])
            home = writer.node if writer else 1
            return home if role == "files" else home % len(self.cluster.nodes) + 1
        if role.isdigit():
            return min(int(role), len(self.cluster.nodes))
        if role == "leader":
            leader = (await self.get("/cluster") or {}).get("leader")
            return next((node.number for node in self.cluster.nodes if node.name == leader), 1)
        if role == "spare":
            taken = {await self.find_node("data"), *self.departed}
            return max((node.number for node in self.cluster.nodes if node.number not in taken), default=1)
        program = {"data": "db", "web": "web", "migration": "migrate"}[role]
        runs = [each for each in self.record.containers if (each.role, each.namespace) == (program, STACK)]
        return next((each.node for each in runs if each.is_running), runs[-1].node if runs else 1)

    def find_number(self, name: str) -> int:
        return next(node.number for node in self.cluster.nodes if node.name == name)

    def list_engine_objects(self, number: int) -> list[str]:
        engine = self.cluster.node(number).engine
        containers = [f"container {each.name}" for each in engine.containers.values()]
        return containers + [f"volume {name}" for name in engine.volumes]

    def read_time(self, text: str) -> float:
        return datetime.fromisoformat(text).timestamp() - self._epoch_s

    def _list_faulty(self) -> set[int | None]:
        return {each.node for each in self.record.list_operations(Effect.LOSES_NODE, trio.current_time())}

    def choose_node(self) -> int:
        faulty = self._list_faulty()
        running = [node.number for node in self.cluster.nodes if self.cluster.node(node.number).is_running()]
        working = [number for number in running if number not in faulty | self.departed] or running or [1]
        return working[len(self.record.operations) % len(working)]


def _decode(raw: httpx2.Response) -> Response:
    if not raw.headers.get("Content-Type", "").startswith("application/json"):
        return Response(raw.status_code, raw.content)
    body = raw.json()
    message = (body.get("error") or {}).get("message", "")
    return Response(raw.status_code, body.get("data"), message, raw.headers.get("X-Hivemind-Index", "0"))


@asynccontextmanager
async def log_in(cluster: SimulatedCluster, record: Record, repository: MemoryRepository) -> AsyncIterator[User]:
    async with cluster.async_client(1, timeout_s=_TIMEOUT_S) as client:
        yield User(cluster, record, client, repository)
