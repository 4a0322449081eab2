"""Runs the commands that create and load database dumps in this node's containers.

A preset is a built-in dump and restore script for a type of database.
"""

import re
import secrets
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import trio

from consensus.model.backup import BackupSpec, Dump
from consensus.model.task import Task, TaskState
from consensus.queries.backups.database_dumps import explain_unapproved_dump, list_replicas_mounting_volume
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.store.state import State
from runtime.container_access import ExecStream
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.volumes.archives.archive import CHUNK_BYTES
from runtime.volumes.archives.tar_writer import WARNING_PREFIX
from runtime.volumes.backups.dump_command_lines import (
    build_dump_command,
    build_preset_command,
    build_preset_environment,
    build_restore_command,
)
from runtime.volumes.backups.dump_format import DumpPacker
from runtime.volumes.results import Compression, DumpFailed, VolumeBusy

START_WAIT_S = 60.0
"""How long a command waits for a replica that is still starting, for example after a move or a failover."""
_POLL_S = 0.5
_TAIL_BYTES = 1000
_MAX_LINES = 3
_ERROR = re.compile(rb"\b(error|fatal|panic)\b", re.IGNORECASE)


class StderrTail:
    """Collects the end of a command's stderr, its first error lines, and any warnings from a preset script."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self._tail = self._line = b""
        self._errors: list[bytes] = []

    def add(self, data: bytes) -> None:
        self._tail = (self._tail + data)[-_TAIL_BYTES:]
        *lines, self._line = (line[:_TAIL_BYTES] for line in (self._line + data).split(b"\n"))
        for line in lines:
            if line.startswith(WARNING_PREFIX.encode()) and len(self.warnings) < _MAX_LINES:
                self.warnings.append(_to_single_line(line).removeprefix(WARNING_PREFIX))
            elif _ERROR.search(line) and len(self._errors) < _MAX_LINES:
                self._errors.append(line[: _TAIL_BYTES // _MAX_LINES])

    def append_to_error(self, error: str) -> str:
        """Return `error` followed by the end of stderr, as one line of printable characters.

        pg_dump and mysqldump print the failed statement after the error. If that pushed the error out of the tail, the
        collected error lines are used instead.
        """
        has_all = all(line in self._tail for line in self._errors)
        text = _to_single_line(self._tail if has_all else b"\n".join(self._errors))
        return f"{error}: {text}" if text else error


def _to_single_line(output: bytes) -> str:
    lines = (
        "".join(c if c.isprintable() else " " for c in line) for line in output.decode(errors="replace").splitlines()
    )
    return " | ".join(filter(None, map(str.strip, lines)))


class DumpCommandRunner:
    """Runs the dump and restore commands of backup schedules.

    Methods raise DumpFailed, and kill the command if they are cancelled.
    """

    def __init__(self, node_id: str, engine: Engine, state: Callable[[], State]) -> None:
        self._node_id = node_id
        self._engine = engine
        self._state = state
        self._reserved: set[str] = set()

    @contextmanager
    def reserve(self, volume: str) -> Iterator[None]:
        """Lock a volume against other dumps and restores. Raises VolumeBusy if it is already locked.

        A dump taken in the middle of a restore would look complete.
        """
        if volume in self._reserved:
            raise VolumeBusy(f"a dump of volume {volume!r} is being created or restored")
        self._reserved.add(volume)
        try:
            yield
        finally:
            self._reserved.discard(volume)

    async def find_replica(self, volume: str, app: str | None) -> Task:
        """Return the replica of `app` that runs on this node with `volume`, waiting if it is still starting."""
        with trio.move_on_after(START_WAIT_S):
            while tasks := [
                t
                for t in list_replicas_mounting_volume(self._state(), volume, app)
                if t.node_id in (None, self._node_id)
            ]:
                for task in tasks:
                    if task.status.state is TaskState.RUNNING and task.status.engine_id is not None:
                        return task
                await trio.sleep(_POLL_S)
        raise DumpFailed(f"app {app!r} has no running replica with volume {volume!r} on node {self._node_id}")

    @asynccontextmanager
    async def dump(self, spec: BackupSpec, task: Task, stderr: StderrTail) -> AsyncIterator[AsyncIterator[bytes]]:
        """Run the schedule's dump command in `task`, and stream the dump in its storage format.

        The iterator ends normally only if the command produced output and succeeded.
        """
        async with self.run_approved_dump(
            spec.volume, self.require_approved_dump(spec, task), task, stderr, spec.compression
        ) as pieces:
            yield pieces

    @asynccontextmanager
    async def run_approved_dump(
        self, volume: str, dump: Dump, task: Task, stderr: StderrTail, compression: Compression = "zstd"
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Run an already approved dump command in `task`, and stream the dump in its storage format.

        A preset that the cluster chose is an example of an approved command.
        """
        mark, env = secrets.token_hex(16), build_preset_environment(dump.preset, self._state().resolve_task_spec(task))
        with self.reserve(volume):
            if (copy := find_live_copy(self._state(), volume, self._node_id)) and copy.load:
                raise VolumeBusy(f"volume {volume!r} is being repaired after an interrupted restore")
            async with self._exec_in_container(task, build_dump_command(dump, mark), env) as command:
                yield _DumpChunks(command, mark.encode(), compression, stderr)

    async def load(
        self, dump: Dump, task: Task, output: AsyncIterator[bytes], size_bytes: int, stderr: StderrTail
    ) -> None:
        """Run an approved restore command in `task`, with a dump's `output` of `size_bytes` as its input.

        If `output` raises, the command is killed before it sees the end of its input, and the error is re-raised.
        """
        given_bytes = 0
        failure: Exception | None = None

        async def feed(command: ExecStream, scope: trio.CancelScope) -> None:
            nonlocal given_bytes, failure
            try:
                async for piece in output:
                    given_bytes += len(piece)
                    try:
                        await command.send(piece)
                    except EngineError:
                        # The command has probably exited. Its status and stderr give the reason.
                        given_bytes -= len(piece)
                        return
                if given_bytes != size_bytes:
                    raise DumpFailed("the stored dump changed while it was read")
            except Exception as error:
                failure = error
                scope.cancel()

        env = build_preset_environment(dump.preset, self._state().resolve_task_spec(task))
        async with self._exec_in_container(task, build_restore_command(dump, size_bytes), env) as command:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(feed, command, nursery.cancel_scope)
                try:
                    while await _receive_stdout(command, stderr):
                        pass
                except DumpFailed as error:
                    failure = error
                nursery.cancel_scope.cancel()
            # Raise the error here, because the nursery would wrap it in an exception group.
            if failure is not None:
                raise failure
            await _require_success(command)
            if given_bytes != size_bytes:
                raise DumpFailed("the command exited before it read the whole dump")

    async def run_preset_function(
        self, preset: str, action: str, task: Task, stderr: StderrTail, variables: Mapping[str, str] | None = None
    ) -> None:
        """Run a preset's function that takes no input and produces no output, such as `prepare`, in `task`."""
        env = build_preset_environment(preset, self._state().resolve_task_spec(task)) | dict(variables or {})
        async with self._exec_in_container(task, build_preset_command(preset, action), env) as command:
            while await _receive_stdout(command, stderr):
                pass
            await _require_success(command)

    def is_volume_locked(self, volume: str) -> bool:
        return volume in self._reserved

    def require_approved_dump(self, spec: BackupSpec, task: Task) -> Dump:
        """Return the schedule's dump settings. Raises DumpFailed unless its commands are approved to run in `task`."""
        if spec.dump is None:
            raise DumpFailed(f"schedule {spec.name!r} does not create dumps")
        if reason := explain_unapproved_dump(self._state(), spec, task):
            raise DumpFailed(reason)
        return spec.dump

    @asynccontextmanager
    async def _exec_in_container(
        self, task: Task, words: Sequence[str], env: Mapping[str, str]
    ) -> AsyncIterator[ExecStream]:
        engine_id = task.status.engine_id or ""
        with _translate_engine_errors():
            async with self._engine.exec_stream(engine_id, words, env=env, kill_at_end=True) as command:
                yield command


class _DumpChunks(AsyncIterator[bytes]):
    """Iterates over a command's output in the dump storage format. Complete output ends with `mark`."""

    def __init__(self, command: ExecStream, mark: bytes, compression: Compression, stderr: StderrTail) -> None:
        self._command = command
        self._mark = mark
        self._stderr = stderr
        self._packer = DumpPacker(compression)
        self._waiting = bytearray()
        self._size_bytes = 0
        self._is_done = False

    async def __anext__(self) -> bytes:
        # Never return an empty chunk, which readers would take as the end.
        while not self._is_done:
            output = await self._read()
            if piece := await trio.to_thread.run_sync(partial(self._packer.pack, output, is_last=self._is_done)):
                return piece
        raise StopAsyncIteration

    async def _read(self) -> bytes:
        while len(self._waiting) < CHUNK_BYTES and not self._is_done:
            data = await _receive_stdout(self._command, self._stderr)
            if not data:
                await _require_success(self._command)
                raise DumpFailed("the output of the command was truncated")
            self._waiting += data
            self._is_done = self._waiting.endswith(self._mark)
        # The last bytes may be the beginning of the mark.
        output = bytes(self._waiting[: -len(self._mark)])
        del self._waiting[: -len(self._mark)]
        self._size_bytes += len(output)
        if self._is_done:
            await self._acknowledge_end_and_check_exit()
        return output

    async def _acknowledge_end_and_check_exit(self) -> None:
        with _translate_engine_errors():
            await self._command.send(b"\n")
        if await _receive_stdout(self._command, self._stderr):
            raise DumpFailed("the command left a background process that still writes output")
        await _require_success(self._command)
        if not self._size_bytes:
            raise DumpFailed("the command produced no output")


async def _receive_stdout(command: ExecStream, stderr: StderrTail) -> bytes:
    """Return the next chunk of stdout, or b"" at its end."""
    with _translate_engine_errors():
        while (received := await command.receive())[0] == "stderr":
            stderr.add(received[1])
    return received[1]


async def _require_success(command: ExecStream) -> None:
    with _translate_engine_errors():
        status = await command.exit_code()
    if status is None:
        raise DumpFailed("the connection to the command was lost")
    if status != 0:
        raise DumpFailed(f"the command failed with status {status}")


@contextmanager
def _translate_engine_errors() -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        raise DumpFailed(f"the command did not complete: {error}") from error
