"""What runs in simulated containers: async functions in place of programs, and a small `sh` that combines them."""

import contextvars
import json
import re
import shlex
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from consensus.model.added_database import SET_PASSWORD
from consensus.model.process_engine_support import WHOAMI_IMAGE
from consensus.model.secret_references import expand_references
from runtime.container_access import LogLine, LogStreamName
from runtime.engine.base import HOLDER_IMAGE, ContainerSpec
from tests.support.simulated.fence import SimulatedFence
from tests.support.simulated.loop import SimulatedLoop

Program = Callable[["Process"], Awaitable[int]]
"""Returns the exit code. Stopping the container cancels it, and waits for its shielded work within the grace period."""

current_process = contextvars.ContextVar["Process"]("current_process")


class Process:
    """What a program sees of its container.

    Attributes:
        node: the number of its node.
        port_map: container port → the port to listen on at `address`, as with the process engine.
        volumes: mount path → the volume's directory on this machine.
    """

    def __init__(
        self,
        spec: ContainerSpec,
        programs: Mapping[str, Program],
        *,
        address: str,
        port_map: Mapping[int, int],
        volumes: Mapping[str, Path],
        node: int,
        fence: SimulatedFence,
        loop: SimulatedLoop,
    ) -> None:
        self.node = node
        self.fence = fence
        self._loop = loop
        self._freezes = 0
        self.spec = spec
        self.programs = programs
        self.image_program = spec.image if spec.image in programs else spec.image.split(":")[0]
        self.argv: Sequence[str] = (*(spec.command or ()), *(spec.args or ())) or (self.image_program,)
        self.env = spec.env
        self.address = address
        self.port_map = port_map
        self.volumes = volumes
        self.lines: list[LogLine] = []
        self.changed = trio.Event()
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self._cores, self._cpu_s, self._counted_at_s = 0.0, 0.0, time.time()

    @property
    def is_fenced(self) -> bool:
        """Whether the kernel drops its packets. It still runs, and can write to its volumes."""
        return self.fence.is_closed(self._loop.elapsed_s())

    @property
    def is_frozen(self) -> bool:
        return bool(self._freezes)

    def read_secrets(self) -> dict[str, str]:
        """Return the secret variables, which `env` lacks."""
        return json.loads(Path(self.spec.env_file).read_text()) if self.spec.env_file else {}

    def read_environment(self) -> dict[str, str]:
        """Return all variables as a real program gets them, with the references to secret ones expanded."""
        secrets = self.read_secrets()
        return {name: expand_references(text, secrets) for name, text in self.env.items()} | secrets

    def freeze(self) -> Callable[[], None]:
        """In the loop, run none of its tasks until the returned function is called, once."""
        self._freezes += 1
        release = self._loop.hold(lambda task: task.context.get(current_process) is self)

        def thaw() -> None:
            self._freezes -= 1
            release()

        return thaw

    async def execute(self, argv: Sequence[str]) -> int:
        """Run a program in this process, and return its exit code."""
        if argv[0] not in self.programs:
            self.print(f"{argv[0]}: not found", "stderr")
            return 127
        self.argv = argv
        return await self.programs[argv[0]](self)

    def print(self, text: str, stream: LogStreamName = "stdout") -> None:
        self.lines.append(LogLine(stream, time.time(), text.encode()))
        self.notify()

    def notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    def use_cpu(self, cores: float) -> None:
        """Count as busy on so many cores from now on."""
        self._cores, self._cpu_s, self._counted_at_s = cores, self.read_cpu_s(), time.time()

    def read_cpu_s(self) -> float:
        return self._cpu_s + self._cores * (time.time() - self._counted_at_s)

    async def serve(self, respond: Callable[[str], tuple[int, str]] = lambda path: (200, "ok\n")) -> int:
        """Answer HTTP at all ports of the container until it is stopped. `respond` maps a path to status and body."""

        async def answer(stream: trio.SocketStream) -> None:
            with suppress(trio.BrokenResourceError):
                if request := await stream.receive_some():
                    await self.fence.wait_open()
                    status, body = respond(request.split(b" ")[1].decode())
                    head = f"HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {len(body.encode())}\r\n\r\n"
                    await stream.send_all((head + body).encode())

        async with trio.open_nursery() as nursery:
            for port in self.port_map.values():
                await nursery.start(partial(trio.serve_tcp, answer, port, host=self.address))
            await trio.sleep_forever()
        return 0


async def _sh(process: Process) -> int:
    """Run `sh -c SCRIPT`. Scripts may have quotes, variables, `;`, `&&`, `||`, `exec` and `exit`."""
    if SET_PASSWORD in process.argv[3:4]:
        return await _set_password(process)
    script = re.sub(r"\$(\w+)", lambda found: process.env.get(found[1], ""), process.argv[2])
    words = shlex.shlex(f"{script} ;", posix=True, punctuation_chars=True)
    words.whitespace_split = True
    exit_code, is_skipped = 0, False
    command: list[str] = []
    for word in words:
        if word not in (";", "&&", "||"):
            command.append(word)
            continue
        match [] if is_skipped else command:
            case ["exit", code]:
                return int(code)
            case ["exec", *argv]:
                return await process.execute(argv)
            case [_, *_]:
                exit_code = await process.execute(command)
        command, is_skipped = [], word == ("&&" if exit_code else "||")
    return exit_code


async def _set_password(process: Process) -> int:
    """Stand in for the script that is the entrypoint of an added MariaDB, and the startup check of a PostgreSQL.

    A simulated database keeps its password in the file `password` of its volume.
    """
    environment, (folder,) = process.read_environment(), process.volumes.values()
    if "MYSQL_PASSWORD" in environment:
        (folder / "password").write_text(environment["MYSQL_PASSWORD"])
        return await process.execute([process.image_program])
    try:
        await (await trio.open_tcp_stream(process.address, process.port_map[5432])).aclose()
    except OSError:
        return 1
    (folder / "password").write_text(environment["POSTGRES_PASSWORD"])
    return 0


async def _test(process: Process) -> int:
    match process.argv[1:]:
        case ["-e", path]:
            return int(not Path(path).exists())  # noqa: ASYNC240
        case ["-z", text]:
            return int(text != "")
        case [one, "!=", other]:
            return int(one == other)
    raise ValueError(f"expected -e PATH, -z TEXT or A != B, got {process.argv}")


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
    "sh": _sh,
    "/bin/sh": _sh,
    "test": _test,
    "sleep": _sleep,
    "echo": _echo,
    "true": _exit,
    "false": _exit,
    WHOAMI_IMAGE: _whoami,
    HOLDER_IMAGE: Process.serve,
}
