"""Run SQL through a `psql` process inside a PostgreSQL server's container.

This way the daemon needs neither a network path to the server nor a password.
"""

import math
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from runtime.container_access import ExecStream
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.volumes.backups.dump_command_lines import build_preset_command
from runtime.volumes.backups.dump_execution import StderrTail

RESPONSE_TIMEOUT_S = 30.0
_CONNECT_S = 90.0
_MARK = "hivemind-answered"
_END = re.compile(rf"{_MARK} ([0-9]{{1,18}}) (true|false)\n".encode())
_MAX_END_MARKER_BYTES = 50
_MAX_RESPONSE_BYTES = 8 << 20


class SessionLost(Exception):
    """The server has not started, has stopped, or does not respond. The session can no longer be used."""


class QueryFailed(Exception):
    """The server rejected a statement, or returned an unexpected response."""


def describe_first_error(error: BaseException) -> str:
    """Return the text of an error, or of the first one in a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error)


def quote(text: str) -> str:
    """Quote `text` as a SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


class Session:
    """A `psql` session. Several trio tasks may share it, and any of them may be cancelled at any time."""

    def __init__(self, stream: ExecStream) -> None:
        self._stream = stream
        self._lock = trio.Lock()
        self._asked = 0
        self._send_answer, self._answers = trio.open_memory_channel[tuple[int, bool, bytes]](math.inf)
        self._problem = ""
        self._asked_s: float | None = None

    @property
    def busy_s(self) -> float:
        """How long the current statement has been waiting for a response."""
        return 0.0 if self._asked_s is None else trio.current_time() - self._asked_s

    async def ask(self, statement: str, *, timeout_s: float = RESPONSE_TIMEOUT_S) -> bytes:
        """Run one statement, and return its rows as lines. Raises QueryFailed and SessionLost."""
        async with self._lock:
            self._asked, self._asked_s = self._asked + 1, trio.current_time()
            ending = f"\\if :ERROR\n\\echo :LAST_ERROR_MESSAGE\n\\endif\n\\echo {_MARK} {self._asked} :ERROR"
            try:
                # Half a statement would change the meaning of the next one.
                with trio.fail_after(RESPONSE_TIMEOUT_S, shield=True):
                    await self._stream.send(f"{statement};\n{ending}\n".encode())
                with trio.fail_after(timeout_s):
                    number = 0
                    while number != self._asked:
                        number, has_failed, rows = await self._answers.receive()
            except trio.TooSlowError:
                raise SessionLost("the server does not respond") from None
            except (EngineError, trio.EndOfChannel) as error:
                raise SessionLost(self._problem or str(error)) from error
            finally:
                self._asked_s = None
        if has_failed:
            raise QueryFailed(" ".join(rows.decode(errors="replace").split())[:300])
        return rows.removesuffix(b"\n")

    async def read_responses(self) -> None:
        """Read the output of `psql` and pass each response to `ask`, until `psql` exits."""
        output, stderr = bytearray(), StderrTail()
        with self._send_answer:
            try:
                while (received := await self._stream.receive()) != ("stdout", b""):
                    if received[0] == "stderr":
                        stderr.add(received[1])
                        continue
                    searched = max(0, len(output) - _MAX_END_MARKER_BYTES)
                    output += received[1]
                    while end := _END.search(output, searched):
                        self._send_answer.send_nowait((int(end[1]), end[2] != b"false", bytes(output[: end.start()])))
                        output, searched = output[end.end() :], 0
                        stderr = StderrTail()
                    if len(output) > _MAX_RESPONSE_BYTES:
                        break
                self._problem = stderr.append_to_error("`psql` has ended")
            except EngineError as error:
                self._problem = str(error)


@asynccontextmanager
async def open_session(engine: Engine, engine_id: str, data_directory: str = "") -> AsyncIterator[Session]:
    """Open a `psql` session as the image's superuser, once the server is ready.

    Raises SessionLost, in an exception group.

    The lock file in `data_directory`, by default PGDATA, names the server's socket.
    """
    env = {"PGDATA": data_directory} if data_directory else None
    try:
        async with (
            engine.exec_stream(engine_id, build_preset_command("postgres", "session"), env=env) as stream,
            trio.open_nursery() as nursery,
        ):
            session = Session(stream)
            nursery.start_soon(session.read_responses)
            await session.ask("SELECT 1", timeout_s=_CONNECT_S)
            yield session
            nursery.cancel_scope.cancel()
    except EngineError as error:
        raise SessionLost(str(error)) from error
