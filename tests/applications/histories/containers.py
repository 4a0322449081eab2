"""Follows the stack's containers at the engines, without asking the cluster, and reports them to the checks."""

import json
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx2
import trio

from runtime import labels
from tests.applications.histories.project import PORTS, ROLE_LABEL
from tests.lab.host import Host
from tests.sim.cluster.histories import migrations
from tests.sim.cluster.histories.availability import Availability
from tests.sim.cluster.histories.project import STACK
from tests.sim.cluster.histories.record import Container, Record

_POLL_S = 0.1
_LISTENING = "0A"


@dataclass
class RealSpec:
    hostname: str | None = None


@dataclass
class RealProcess:
    """What the checks read of a simulated `Process`. `pid` is that on its host, and 0 until it is inspected."""

    pid: int = 0
    spec: RealSpec = field(default_factory=RealSpec)
    env: dict[str, str] = field(default_factory=dict)
    volumes: dict[str, object] = field(default_factory=lambda: {"/data": object()})
    ended: trio.Event = field(default_factory=trio.Event)
    is_stopping: bool = False
    is_fenced: bool = False
    is_frozen: bool = False

    def read_environment(self) -> dict[str, str]:
        return self.env


class EngineWatcher:
    """Watches one host from its boot until `power_off`."""

    def __init__(self, host: Host, record: Record, availability: Availability) -> None:
        self._host, self._record, self._availability = host, record, availability
        self._running: dict[str, Container] = {}
        self._scope = trio.CancelScope()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        transport = httpx2.AsyncHTTPTransport(uds=self._host.docker_host.removeprefix("unix://"))
        filters = json.dumps({"type": ["container"], "event": ["start", "kill", "die"], "label": [ROLE_LABEL]})
        with self._scope:
            async with (
                httpx2.AsyncClient(transport=transport, base_url="http://docker", timeout=None) as client,
                client.stream("GET", "/events", params={"since": "1", "filters": filters}) as events,
                trio.open_nursery() as nursery,
            ):
                task_status.started()
                async for line in events.raise_for_status().aiter_lines():
                    event = json.loads(line)
                    engine_id, attributes = event["Actor"]["ID"], event["Actor"]["Attributes"]
                    if event["Action"] == "start":
                        nursery.start_soon(self._probe, client, engine_id, self._start(engine_id, attributes))
                    elif engine_id in self._running and event["Action"] == "kill":
                        self._stop(self._running[engine_id])
                    elif engine_id in self._running:
                        self._end(engine_id, int(attributes["exitCode"]))
                raise AssertionError(f"the engine of host {self._host.number} has ended")

    def power_off(self) -> None:
        self._scope.cancel()
        for engine_id in list(self._running):
            self._end(engine_id, None)

    def _start(self, engine_id: str, attributes: dict[str, str]) -> Container:
        role, version, *volume = attributes[ROLE_LABEL].split()
        namespace, _, service = attributes[labels.APP].partition("/")
        container = self._running[engine_id] = Container(
            role=role,
            version=int(version),
            namespace=namespace,
            service=service,
            node=self._host.number,
            password="",
            volume="".join(volume),
            process=RealProcess(),
            started_s=trio.current_time(),
        )
        self._record.containers.append(container)
        self._record.note(f"{namespace}: {container} starts")
        if (role, namespace) == ("migrate", STACK):
            migrations.check_start(self._record, container)
        return container

    def _stop(self, container: Container) -> None:
        if container.process.is_stopping:
            return
        was_serving, container.is_serving, container.process.is_stopping = container.is_serving, False, True
        self._record.note(f"{container.namespace}: {container} is signalled")
        if container.namespace == STACK:
            migrations.check_stop(self._record, container)
            if container.role == "web" and was_serving:
                self._availability.check_stop(container)

    def _end(self, engine_id: str, exit_code: int | None) -> None:
        container = self._running.pop(engine_id)
        container.is_serving, container.ended_s = False, trio.current_time()
        container.exit_code = None if container.process.is_stopping else exit_code
        result = "is stopped" if container.exit_code is None else f"exits with {exit_code}"
        self._record.note(f"{container.namespace}: {container} {result}")

    async def _probe(self, client: httpx2.AsyncClient, engine_id: str, container: Container) -> None:
        """Read a server's settings, and wait until it listens."""
        if container.role not in PORTS:
            return
        response = await client.get(f"/containers/{engine_id}/json")
        if response.status_code == 404:
            return
        self._read_details(container, response.raise_for_status().json())
        while container.is_running and not container.process.is_stopping and not container.is_serving:
            # The process may have ended before its event arrives.
            with suppress(FileNotFoundError, ProcessLookupError):
                self._inspect_sockets(container)
            await trio.sleep(_POLL_S)

    def _read_details(self, container: Container, details: dict[str, Any]) -> None:
        process = container.process
        process.pid, process.spec.hostname = details["State"]["Pid"], details["Config"]["Hostname"]
        for mount in details["Mounts"]:
            if mount["Destination"] == "/var/lib/postgresql":
                process.volumes["/data"] = (container.node, mount["Source"])

    def _inspect_sockets(self, container: Container) -> None:
        folder = Path(f"/proc/{self._host.init_pid()}/root/proc/{container.process.pid}")
        sockets = [line.split() for line in (folder / "net/tcp").read_text().splitlines()]
        if any(each[1].endswith(f":{PORTS[container.role]:04X}") and each[3] == _LISTENING for each in sockets):
            container.password = (folder / "root/run/secrets/password").read_text()
            variables = (folder / "environ").read_bytes().decode(errors="replace").split("\0")
            container.process.env = dict(each.partition("=")[::2] for each in variables)
            container.is_serving = True
            self._record.note(f"{container.namespace}: {container} listens")
