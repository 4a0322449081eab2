"""The input and output streams and the exit code of a `docker exec` command."""

import anyio

from runtime.container_access import LogStreamName
from runtime.engine.docker.errors import translate_docker_errors
from runtime.engine.docker_api.exec import Exec, Stream
from runtime.engine.docker_api.responses import ExecState, decoded
from runtime.engine.errors import EngineError, EngineUnavailable

_END_OF_FILE = b"\x04"
_EXIT_POLLS = 100
_EXIT_INTERVAL_S = 0.02


async def is_running(exec_: Exec) -> bool:
    """Return whether the command is running or about to be started by the engine. Raises DockerError."""
    return decoded(ExecState, await exec_.inspect()).running


async def _fetch_exit_code(exec_: Exec) -> int | None:
    state = decoded(ExecState, await exec_.inspect())
    return None if state.running else state.exit_code


async def wait_for_exit_code(exec_: Exec) -> int | None:
    """Return the exit code of a command whose output has ended, or None if the engine reports none within 2 s."""
    # The engine ends the output a moment before it records the exit code, and sends no event then.
    for _ in range(_EXIT_POLLS):
        if (exit_code := await _fetch_exit_code(exec_)) is not None:
            return exit_code
        await anyio.sleep(_EXIT_INTERVAL_S)
    return None


class DockerExecStream:
    """An `ExecStream` over an upgraded HTTP connection to Docker.

    `has_exited` is true once `exit_code` has returned a code.
    """

    def __init__(self, exec_: Exec, stream: Stream, *, tty: bool) -> None:
        self._exec = exec_
        self._stream = stream
        self._tty = tty
        self._ended = False
        self.has_exited = False

    async def send(self, data: bytes) -> None:
        with translate_docker_errors({}):
            await self._stream.write_in(data)

    async def send_eof(self) -> None:
        with translate_docker_errors({}):
            # With a tty, the engine also closes the output when the client closes its input.
            await (self._stream.write_in(_END_OF_FILE) if self._tty else self._stream.write_eof())

    async def receive(self) -> tuple[LogStreamName, bytes]:
        with translate_docker_errors({}):
            message = await self._stream.read_out()
        if message is None:
            self._ended = True
            return "stdout", b""
        return "stderr" if message.stream == 2 else "stdout", message.data

    async def resize(self, *, columns: int, rows: int) -> None:
        if self._tty:
            try:
                with translate_docker_errors({}):
                    await self._exec.resize(h=rows, w=columns)
            except EngineUnavailable:
                raise
            except EngineError:
                return  # The command has ended. Its output can still be read.

    async def exit_code(self) -> int | None:
        with translate_docker_errors({}):
            code = await wait_for_exit_code(self._exec) if self._ended else await _fetch_exit_code(self._exec)
        self.has_exited = code is not None
        return code
