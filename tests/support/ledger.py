"""Clients that write in a loop, and record which writes were acknowledged, refused, or have an unknown outcome.

There are three kinds of writes. Each reveals log entries that were lost or applied more than once:

volumes    Each name is created once, so a 409 reveals a duplicate. Every third volume is deleted and must not reappear.
apps       The response to a deploy contains the container ids, which must be those at the end.
scaling    A single writer scales one app. Each response contains the previous number, which reveals a repeated scale.
"""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import httpx2
import trio

from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

NOWHERE = "place=nowhere"
"""An affinity that no node satisfies. Tasks stay pending, so that the test only exercises the log."""
UNSURE = (503, 504)
SUCCESS_STATUSES = (200, 201)


@dataclass
class Ledger:
    """The recorded outcomes. `acknowledged_at_s` has trio times, and `violations` describes broken guarantees."""

    volumes: dict[str, int] = field(default_factory=dict)
    deleted: set[str] = field(default_factory=set)
    deletes_unsure: set[str] = field(default_factory=set)
    unsure: set[str] = field(default_factory=set)
    refused_503: set[str] = field(default_factory=set)
    apps: dict[str, list[str]] = field(default_factory=dict)
    replicas: dict[str, set[int]] = field(default_factory=dict)
    acknowledged_at_s: list[float] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)

    @property
    def writes(self) -> int:
        return len(self.acknowledged_at_s)

    def longest_pause_s(self, start_s: float, end_s: float) -> float:
        """The longest time without an acknowledged write between `start_s` and `end_s`."""
        times = [start_s, *(t for t in self.acknowledged_at_s if start_s <= t <= end_s), end_s]
        return max(after - before for before, after in itertools.pairwise(times))


class Writers:
    """Runs writers and records their outcomes in `ledger`. `name` is a prefix that is unique within the cluster."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.ledger = Ledger()
        self._cluster = cluster
        self._name = name
        self._stop = trio.Event()

    def stop(self) -> None:
        self._stop.set()

    @asynccontextmanager
    async def running(self, node: int, *, volume_writers: int = 4) -> AsyncIterator[None]:
        """Write at `node` until the block ends. Requests in progress are finished."""
        async with trio.open_nursery() as nursery:
            for number in range(volume_writers):
                nursery.start_soon(self._write_volumes, node, f"{self._name}-n{node}-w{number}")
            nursery.start_soon(self._write_apps, node, f"{self._name}-n{node}")
            nursery.start_soon(self._scale, node, f"{self._name}-n{node}-scaled")
            yield
            self._stop.set()

    async def _send(self, client: httpx2.AsyncClient, method: str, path: str, body: Any = None) -> Any:
        """The response, or None if the connection failed and the outcome is unknown."""
        try:
            answer = await client.request(method, path, json=body)
        except httpx2.TransportError as error:
            self.ledger.problems.append(f"{method} {path}: {error!r}")
            return None
        if answer.status_code in SUCCESS_STATUSES:
            self.ledger.acknowledged_at_s.append(trio.current_time())
        elif answer.status_code in UNSURE:
            self.ledger.problems.append(f"{method} {path}: {answer.status_code} {answer.json()['error']['message']}")
        return answer

    async def _write_volumes(self, node: int, prefix: str) -> None:
        ledger = self.ledger
        async with self._cluster.async_client(node, timeout_s=40) as client:
            for number in itertools.count():
                if self._stop.is_set():
                    return
                name = f"{prefix}-{number}"
                answer = await self._send(client, "POST", "/api/volumes/create", {"name": name})
                if answer is None or answer.status_code in UNSURE:
                    ledger.unsure.add(name)
                    if answer is not None and answer.status_code == 503:
                        ledger.refused_503.add(name)
                elif answer.status_code == 201:
                    ledger.volumes[name] = int(answer.headers["X-Hivemind-Index"])
                    if number % 3 == 0:
                        await self._delete(client, name)
                else:
                    ledger.violations.append(f"creating {name} once was answered {answer.status_code}: {answer.text}")

    async def _delete(self, client: httpx2.AsyncClient, name: str) -> None:
        answer = await self._send(client, "DELETE", f"/api/volumes/{name}")
        if answer is None or answer.status_code in UNSURE:
            self.ledger.deletes_unsure.add(name)
        elif answer.status_code == 200:
            self.ledger.deleted.add(name)
        else:
            self.ledger.violations.append(f"deleting {name} once was answered {answer.status_code}: {answer.text}")

    async def _write_apps(self, node: int, prefix: str) -> None:
        ledger = self.ledger
        async with self._cluster.async_client(node, timeout_s=40) as client:
            for number in itertools.count():
                if self._stop.is_set():
                    return
                name = f"{prefix}-app{number}"
                answer = await self._send(client, "POST", "/api/deploy", pending_app(name, 2))
                if answer is None or answer.status_code in UNSURE:
                    ledger.unsure.add(name)
                elif answer.status_code == 201:
                    ledger.apps[name] = answer.json()["data"]["container_ids"]
                else:
                    ledger.violations.append(f"deploying {name} once was answered {answer.status_code}: {answer.text}")
                await trio.sleep(0.05)

    async def _scale(self, node: int, name: str) -> None:
        """Scale one app repeatedly. `possible` has several numbers only after a request of unknown outcome."""
        ledger = self.ledger
        async with self._cluster.async_client(node, timeout_s=40) as client:
            answer = await self._send(client, "POST", "/api/deploy", pending_app(name, 1))
            if answer is None or answer.status_code != 201:
                return
            possible = ledger.replicas[name] = {1}
            for number in itertools.count():
                if self._stop.is_set():
                    return
                wanted = 2 + number % 7
                answer = await self._send(client, "POST", "/api/scale", {"name": name, "replicas": wanted})
                if answer is None or answer.status_code in UNSURE:
                    possible.add(wanted)
                elif answer.status_code == 200:
                    before = answer.json()["data"]["previous_replicas"]
                    if before not in possible:
                        ledger.violations.append(f"{name} had {before} replicas, expected one of {possible}")
                    possible.clear()
                    possible.add(wanted)
                else:
                    ledger.violations.append(f"scaling {name} was answered {answer.status_code}: {answer.text}")
                await trio.sleep(0.02)


def pending_app(name: str, replicas: int) -> dict[str, Any]:
    """The request body of an app whose tasks are never placed."""
    return {"name": name, "image": "hivemind/whoami", "replicas": replicas, "node_affinity": NOWHERE}


def check(ledger: Ledger, client: httpx2.Client) -> None:
    """Assert that a node's state, read consistently, agrees with the ledger."""
    volumes = set(all_rows(client, "volumes"))
    apps = all_rows(client, "apps")
    containers: dict[str, list[str]] = {}
    for task_id, task in all_rows(client, "containers", key="id").items():
        containers.setdefault(task["app"], []).append(task_id)
    wrong = list(ledger.violations)
    for name in ledger.volumes:
        if name in ledger.deleted:
            if name in volumes:
                wrong.append(f"volume {name} was deleted, and exists again")
        elif name not in ledger.deletes_unsure and name not in volumes:
            wrong.append(f"volume {name} was acknowledged at index {ledger.volumes[name]}, and is lost")
    wrong += [f"volume {name} was refused with 503, and exists" for name in ledger.refused_503 & volumes]
    for name, ids in ledger.apps.items():
        if name not in apps:
            wrong.append(f"app {name} was acknowledged, and is lost")
        elif sorted(containers.get(name, [])) != sorted(ids):
            wrong.append(f"app {name} has containers {containers.get(name)}, acknowledged were {ids}")
    for name, possible in ledger.replicas.items():
        if apps[name]["replicas"] not in possible:
            wrong.append(f"app {name} has {apps[name]['replicas']} replicas, expected one of {possible}")
    assert not wrong, f"{len(wrong)} of {ledger.writes} writes: " + "; ".join(wrong[:20])


def all_rows(client: httpx2.Client, noun: str, *, key: str = "name") -> dict[str, dict[str, Any]]:
    """A list of any length, read consistently, by `key`."""
    items: dict[str, dict[str, Any]] = {}
    offset: int | None = 0
    while offset is not None:
        data = _page(client, noun, offset)
        items |= {item[key]: item for item in data[noun]}
        offset = data["pagination"]["next_offset"]
    return items


def _page(client: httpx2.Client, noun: str, offset: int) -> dict[str, Any]:
    """One page of a consistent list. Retries while the cluster has no leader."""

    def answered() -> httpx2.Response | None:
        answer = client.get(f"/api/{noun}", params={"limit": 1000, "offset": offset, "consistent": "true"})
        return None if answer.status_code == 503 else answer

    answer = wait_until(answered, 30, f"a confirmed list of {noun}")
    assert answer is not None
    assert answer.status_code == 200, answer.text
    return dict(answer.json()["data"])
