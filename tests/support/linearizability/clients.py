"""API clients that read and write secrets and config files at all nodes, and record the history of each."""

import itertools
import math
import random
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import httpx2
import trio

from tests.support.linearizability.registers import INITIAL, VALUES, Read, Write

RECOVERY_TIMEOUT_S = 120.0
RETRY_PAUSE_S = 0.3
_TIMEOUT_S = 30.0
_FIRST_TIMEOUTS_S = (0.02, 1.0, _TIMEOUT_S, _TIMEOUT_S)
"""For writes with a key. After a short timeout, the retry races with the first attempt."""


@dataclass(frozen=True)
class Kind:
    """The API of a resource type that serves as a register."""

    name: str
    path: str
    create_path: str
    value_field: str


SECRET = Kind("secret", "/api/security/secrets", "/api/security/secrets/create", "value")
CONFIG_FILE = Kind("config-file", "/api/config-files", "/api/config-files", "content")


@dataclass
class Register:
    """A secret or a config file. `etags` has the ETag of each version that was read."""

    kind: Kind
    name: str
    history: list[Read | Write] = field(default_factory=list)
    etags: dict[int, str] = field(default_factory=dict)

    @property
    def path(self) -> str:
        return f"{self.kind.path}/{self.name}"


class Clients:
    """Sends operations to `nodes`, which are HTTP clients by node number.

    Attributes:
        counts: the operations by outcome.
        violations: the replays that did not return the first response.
    """

    def __init__(self, nodes: Mapping[int, httpx2.AsyncClient], rng: random.Random, *, consistent: bool) -> None:
        self.registers: list[Register] = []
        self.counts = Counter[str]()
        self.violations: list[str] = []
        self._nodes = nodes
        self._rng = rng
        self._query = {"consistent": "true"} if consistent else {}
        self._run_id = rng.randbytes(2).hex()
        self._keys = (f"key-{self._run_id}-{number}" for number in itertools.count())

    def make_name(self, kind: Kind, label: str) -> str:
        """Return a register's name, which differs between the runs on one cluster."""
        return f"{kind.name}-{self._run_id}-{label}"

    async def create(self, kind: Kind, label: str) -> Register:
        register = Register(kind, self.make_name(kind, label))
        body = {"name": register.name, kind.value_field: INITIAL.value}
        response = await self._retry("POST", kind.create_path, json=body, headers={"Idempotency-Key": next(self._keys)})
        assert response.status_code == 201, response.text
        self.registers.append(register)
        return register

    async def operate(self, register: Register) -> None:
        """Perform one random operation at a random node."""
        node, draw = self._choose_node(), self._rng.random()
        if draw < 0.25:
            await self.read(register, node)
        elif draw < 0.5:
            await self.read(register, self._choose_node(), metadata=True)
            await self._write(register, node, max(register.etags, default=None))
        else:
            await self._write(register, node, None)

    async def read(self, register: Register, node: int, *, metadata: bool = False) -> bool:
        """Read once, and return whether that succeeded."""
        metadata = metadata or register.kind is SECRET
        began_s = trio.current_time()
        response = await self._send(node, "GET", register.path + ("" if metadata else "/content"), params=self._query)
        if response.status_code in (503, 504):
            self.counts["failed reads"] += 1
            return False
        assert response.status_code == 200, response.text
        data = response.json()["data"]
        register.history.append(
            Read(began_s, trio.current_time(), data["version"], data.get("content"), f"node {node}")
        )
        if metadata:
            register.etags[data["version"]] = response.headers["ETag"]
        self.counts["reads"] += 1
        return True

    async def _write(self, register: Register, node: int, if_version: int | None) -> None:
        value, has_key = self._rng.choice(VALUES), self._rng.random() < 0.5
        headers = {} if if_version is None else {"If-Match": register.etags[if_version]}
        if has_key:
            headers["Idempotency-Key"] = next(self._keys)
        request: dict[str, Any] = {"json": {register.kind.value_field: value}, "headers": headers}
        timeout_s = self._rng.choice(_FIRST_TIMEOUTS_S) if has_key else _TIMEOUT_S
        began_s, source = trio.current_time(), f"node {node}, {headers.get('Idempotency-Key', 'no key')}"
        response = await self._send(node, "PUT", register.path, timeout_s=timeout_s, **request)
        if has_key and _is_retryable(response):
            self.counts["retried writes"] += 1
            response, source = await self._retry("PUT", register.path, **request), f"{source}, retried"
        ended_s, version = trio.current_time(), None
        if response.status_code == 200:
            outcome, data = "writes" if if_version is None else "conditional writes", response.json()["data"]
            version, source = data["version"], f"{source}: {data['message']}"
        elif response.status_code == 412:
            outcome = "failed conditions"
        elif response.status_code == 504 or _is_lost(response):
            outcome, ended_s = "writes with unknown results", math.inf
        else:
            assert _is_retryable(response), (response, response.text)
            # A refused write is left out of the history, so any effect of it is a violation.
            self.counts["refused writes"] += 1
            return
        self.counts[outcome] += 1
        register.history.append(Write(began_s, ended_s, value, version, if_version, source))
        if has_key and version is not None:
            await self._replay(register, request, response)

    async def _replay(self, register: Register, request: dict[str, Any], first: httpx2.Response) -> None:
        """Repeat an acknowledged write. The history omits the repetition, so any effect of it is a violation."""
        await trio.sleep(self._rng.choice((0.0, 2.0)))
        second = await self._retry("PUT", register.path, **request)
        if _is_lost(second):
            self.counts["lost responses"] += 1
        elif second.content == first.content and second.headers.get("Idempotency-Replayed") == "true":
            self.counts["replays"] += 1
        else:
            self.violations.append(f"idempotency: {register.name} {request} got {first.text}, and then {second.text}")

    async def _retry(self, method: str, path: str, **request: Any) -> httpx2.Response:
        """Send a request to random nodes until its result is final."""
        deadline_s = trio.current_time() + RECOVERY_TIMEOUT_S
        while _is_retryable(response := await self._send(self._choose_node(), method, path, **request)):
            assert trio.current_time() < deadline_s, f"{method} {path} keeps failing: {response.text}"
            await trio.sleep(RETRY_PAUSE_S)
        return response

    async def _send(
        self, node: int, method: str, path: str, *, timeout_s: float = _TIMEOUT_S, **request: Any
    ) -> httpx2.Response:
        """Send a request. A transport error becomes 503 if nothing was sent, and otherwise 504."""
        try:
            timeout = httpx2.Timeout(_TIMEOUT_S, read=timeout_s)
            response = await self._nodes[node].request(method, path, timeout=timeout, **request)
        except httpx2.TransportError as error:
            return httpx2.Response(503 if isinstance(error, httpx2.ConnectError) else 504, text=repr(error))
        # A simulated kill cancels the handler, and the HTTP server then sends an empty 500. The API's own has a body.
        return httpx2.Response(504, text="killed") if response.status_code == 500 and not response.content else response

    def _choose_node(self) -> int:
        return self._rng.choice(list(self._nodes))


def _is_lost(response: httpx2.Response) -> bool:
    return response.status_code == 409 and "response_lost" in response.text


def _is_retryable(response: httpx2.Response) -> bool:
    return response.status_code in (409, 503, 504) and not _is_lost(response)
