"""A container engine whose programs are async functions, which run under the simulated clock.

A container runs the program that its command names, or else its image. `PROGRAMS` has the usual ones, and a test adds
its own to `SimulatedCluster.programs`.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from functools import partial

import trio
from msgspec.structs import replace

from consensus.model.engine_support import WHOAMI_IMAGE
from runtime.container_access import LogLine, LogLines, LogStreamName
from runtime.engine.base import HOLDER_IMAGE, ContainerSpec, EngineInfo
from runtime.engine.errors import InvalidSpec
from tests.runtime.fake_engine import FakeEngine


class Process:
    """What a program sees of its container."""

    def __init__(self, spec: ContainerSpec, address: str, port_map: Mapping[int, int]) -> None:
        self.spec = spec
        self.argv = (*(spec.command or ()), *(spec.args or ()))
        self.env = spec.env
        self.address = address
        self.port_map = port_map
        """Container port → the port to listen on at `address`, as with the process engine."""
        self.lines: list[LogLine] = []
        self.changed = trio.Event()
        self.scope = trio.CancelScope()
        self.ended = trio.Event()

    def print(self, text: str, stream: LogStreamName = "stdout") -> None:
        self.lines.append(LogLine(stream, time.time(), text.encode()))
        self.notify()

    def notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def serve(self, respond: Callable[[str], tuple[int, str]] = lambda path: (200, "ok\n")) -> int:
        """Answer HTTP at all ports of the container until it is stopped. `respond` maps a path to status and body."""

        async def answer(stream: trio.SocketStream) -> None:
            with suppress(trio.BrokenResourceError):
                if request := await stream.receive_some():
                    status, body = respond(request.split(b" ")[1].decode())
                    head = f"HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {len(body.encode())}\r\n\r\n"
                    await stream.send_all((head + body).encode())

        async with trio.open_nursery() as nursery:
            for port in self.port_map.values():
                await nursery.start(partial(trio.serve_tcp, answer, port, host=self.address))
            await trio.sleep_forever()
        return 0


Program = Callable[[Process], Awaitable[int]]
"""Returns the exit code. Stopping the container cancels it."""


async def _sleep(process: Process) -> int:
    await trio.sleep(float(process.argv[1]))
    return 0


async def _echo(process: Process) -> int:
    process.print(" ".join(process.argv[1:]))
    return 0


async def _exit(process: Process) -> int:
    return int(process.argv[0] == "false")


async def _whoami(process: Process) -> int:
    process.print(f"listening on {process.address}")
    return await process.serve(lambda path: (200, "ok\n" if path == "/health" else f"name: {process.spec.name}\n"))


PROGRAMS: Mapping[str, Program] = {
    "sleep": _sleep,
    "echo": _echo,
    "true": _exit,
    "false": _exit,
    WHOAMI_IMAGE: _whoami,
    HOLDER_IMAGE: Process.serve,
}


class SimulatedEngine(FakeEngine):
    """The engine of one node. Its programs run in `nursery`, so they outlive the daemon.

    `processes` has the latest run of each container.
    """

    def __init__(self, address: str, programs: Mapping[str, Program], nursery: trio.Nursery) -> None:
        super().__init__()
        self.processes: dict[str, Process] = {}
        self._address = address
        self._programs = programs
        self._nursery = nursery
        # Below the ports that the kernel gives to connections.
        self._ports = itertools.count(20_000)

    def now_s(self) -> float:
        return time.time()

    def list_running(self) -> list[Process]:
        return [process for process in self.processes.values() if not process.ended.is_set()]

    async def info(self) -> EngineInfo:
        return replace(await super().info(), name="process", memory_bytes=16 << 30)

    async def start(self, engine_id: str) -> None:
        if self._get(engine_id).status == "running":
            return
        spec = self.specs[engine_id]
        name = next(iter((*(spec.command or ()), *(spec.args or ()))), spec.image.split(":")[0])
        if name not in self._programs:
            raise InvalidSpec(f"{spec.name}: there is no program {name!r}")
        await super().start(engine_id)
        process = Process(spec, self._address, {port.container_port: next(self._ports) for port in spec.ports})
        if (earlier := self.processes.get(engine_id)) is not None:
            process.lines = earlier.lines
        self.processes[engine_id] = process
        self._set(engine_id, address=process.address, port_map=process.port_map)
        self._nursery.start_soon(self._run, engine_id, self._programs[name], process)

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        await super().remove(engine_id, force=force, volumes=volumes)
        if (process := self.processes.pop(engine_id, None)) is not None:
            _end_process(process)

    def logs(
        self,
        engine_id: str,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
    ) -> AbstractAsyncContextManager[AsyncIterator[LogLines]]:
        async def read(process: Process | None) -> AsyncGenerator[LogLines, None]:
            position = 0 if tail is None or process is None else max(0, len(process.lines) - tail)
            while process is not None:
                changed, has_ended = process.changed, process.ended.is_set()
                new, position = process.lines[position:], len(process.lines)
                if lines := [line for line in new if (since_s or 0) <= line.timestamp_s <= (until_s or time.time())]:
                    yield lines
                if has_ended or not follow:
                    return
                await changed.wait()

        @asynccontextmanager
        async def open_log() -> AsyncIterator[AsyncIterator[LogLines]]:
            await self._call("logs", engine_id)
            async with aclosing(read(self.processes.get(self._get(engine_id).engine_id))) as lines:
                yield lines

        return open_log()

    async def _run(self, engine_id: str, program: Program, process: Process) -> None:
        with process.scope:
            exit_code = await program(process)
            if not process.ended.is_set():
                self.die(engine_id, exit_code)

    def _end(self, engine_id: str, exit_code: int) -> None:
        if (process := self.processes.get(engine_id)) is not None:
            _end_process(process)
        super()._end(engine_id, exit_code)


def _end_process(process: Process) -> None:
    process.scope.cancel()
    process.ended.set()
    process.notify()
