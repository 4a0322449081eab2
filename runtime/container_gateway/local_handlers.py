"""Serve container gateway requests (logs, statistics, exec, files) for the containers on this node."""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Protocol

import trio
from msgspec import Struct
from msgspec.structs import replace

from runtime.container_access import (
    ContainerGone,
    ContainerStats,
    EngineRefusal,
    EngineTrouble,
    ExecStream,
    FileMissing,
    GatewayError,
    HealthReport,
    LayerData,
    LogLine,
    LogLines,
    LogStreamName,
    WritableLayerScanRequest,
)
from runtime.container_gateway.exec import EXEC, PORT, ExecRequest, PortRequest
from runtime.container_gateway.logs import LOGS, LogRequest
from runtime.container_gateway.ports import connect_to_container_port
from runtime.engine.base import ContainerState, CpuTime, Engine
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerPaused,
    EngineError,
    InvalidSpec,
    NoSuchFile,
)
from runtime.logs.read_ahead import read_ahead
from runtime.logs.removed_container import FormerContainer
from runtime.logs.retained_logs import RetainedLogs
from runtime.logs.search import MatchingLines, PrependedLines
from runtime.node.resource_sample import NodeResourceSample
from runtime.peers.chunks import declare_download, declare_upload
from runtime.peers.responses import GATEWAY_ERRORS
from runtime.peers.rpc import NOTHING, NodeRpc, Service

_PARALLEL_REQUESTS = 16
"""The maximum number of concurrent CPU time requests to the engine."""


class FileRequest(Struct, frozen=True):
    """A request that names a file or directory in a container."""

    task_id: str
    path: str


class RemovedContainersRequest(Struct, frozen=True, kw_only=True):
    """A query for removed containers whose logs the node has retained, by app or job, or by container id."""

    namespace: str = ""
    app: str = ""
    container_id: str = ""


STATS = Service("container.stats", str, ContainerStats)
CPU_TIMES = Service("container.cpu", list[str], dict[str, CpuTime])
"""Returns CPU times by task id. Tasks that are not running on the node are omitted."""
HEALTH = Service("container.health", str, HealthReport)
LAYER_DATA = Service("container.layer", WritableLayerScanRequest, list[LayerData])
FORMER = Service("container.former", RemovedContainersRequest, list[FormerContainer])
NODE_HISTORY = Service("node.history", NOTHING, list[NodeResourceSample])
"""Returns the node's metrics samples of the last few minutes, oldest first."""
READ_FILES = declare_download("container.files.read", FileRequest, GATEWAY_ERRORS)
WRITE_FILES = declare_upload("container.files.write", FileRequest, NOTHING, GATEWAY_ERRORS, GatewayError)


class TaskContainers(Protocol):
    """The node agent's view of the containers and health of this node's tasks."""

    def container(self, task_id: str) -> ContainerState | None: ...
    def health(self, task_id: str) -> HealthReport | None: ...


@contextmanager
def _translate_engine_errors(task_id: str, path: str = "") -> Iterator[None]:
    try:
        yield
    except ContainerNotFound as error:
        raise ContainerGone(f"container {task_id} is gone") from error
    except ContainerPaused as error:
        raise ContainerGone(f"container {task_id} is not running: {error}") from error
    except ContainerNotRunning as error:
        raise ContainerGone(f"container {task_id} is not running") from error
    except NoSuchFile as error:
        raise FileMissing(f"{path}: no such file or directory in container {task_id}") from error
    except InvalidSpec as error:
        raise EngineRefusal(str(error)) from error
    except EngineError as error:
        raise EngineTrouble(str(error)) from error


class LocalContainerHandlers:
    """The request handlers for this node's containers, backed by its agent and its engine.

    All methods raise GatewayError.
    """

    def __init__(
        self,
        tasks: TaskContainers,
        engine: Engine,
        history: Callable[[], list[NodeResourceSample]],
        kept_logs: RetainedLogs | None = None,
    ) -> None:
        self._tasks = tasks
        self._kept_logs = kept_logs
        self._engine = engine
        self._history = history

    def register_rpcs(self, nodes: NodeRpc) -> None:
        nodes.serve(STATS, self.stats)
        nodes.serve(CPU_TIMES, self.cpu_times)
        nodes.serve(HEALTH, self.health)
        nodes.serve(FORMER, self.former)
        nodes.serve(NODE_HISTORY, self._read_node_metrics_history)
        nodes.serve_streaming(LOGS, self.logs)
        nodes.serve_streaming(EXEC, self.exec_stream)
        nodes.serve_streaming(PORT, self.port_stream)
        nodes.serve_streaming(READ_FILES, self.read_files)
        nodes.serve_streaming(WRITE_FILES, self.write_files)

    def _engine_id(self, task_id: str) -> str:
        container = self._tasks.container(task_id)
        if container is None:
            raise ContainerGone(f"container {task_id} has not been created, or is gone")
        return container.engine_id

    async def stats(self, task_id: str) -> ContainerStats:
        with _translate_engine_errors(task_id):
            return await self._engine.stats(self._engine_id(task_id))

    async def cpu_times(self, task_ids: Sequence[str]) -> dict[str, CpuTime]:
        times: dict[str, CpuTime] = {}
        limiter = trio.CapacityLimiter(_PARALLEL_REQUESTS)

        async def ask(task_id: str) -> None:
            async with limiter:
                # Leave out tasks that do not run, and all that the engine fails to measure.
                with suppress(GatewayError), _translate_engine_errors(task_id):
                    times[task_id] = await self._engine.cpu_time(self._engine_id(task_id))

        async with trio.open_nursery() as nursery:
            for task_id in task_ids:
                nursery.start_soon(ask, task_id)
        return times

    async def health(self, task_id: str) -> HealthReport:
        report = self._tasks.health(task_id)
        if report is None:
            raise ContainerGone(f"container {task_id} has not run on this node")
        return report

    async def _read_node_metrics_history(self, request: None) -> list[NodeResourceSample]:
        return self._history()

    async def former(self, request: RemovedContainersRequest) -> list[FormerContainer]:
        if self._kept_logs is None:
            return []
        return await self._kept_logs.former(
            namespace=request.namespace, app=request.app, container_id=request.container_id
        )

    @asynccontextmanager
    async def logs(self, request: LogRequest) -> AsyncIterator[AsyncIterator[LogLines]]:
        search = request.search
        if search is None:
            async with self._open_unfiltered_log(request) as lines:
                yield lines
            return
        first: deque[LogLine] = deque(maxlen=request.tail)
        if request.tail is not None:
            # `tail` counts matching lines, so search the whole existing log before following new lines.
            now_s = time.time()
            until_s = now_s if request.until_s is None else min(now_s, request.until_s)
            async with self._open_unfiltered_log(replace(request, tail=None, until_s=until_s, follow=False)) as lines:
                async for found in MatchingLines(lines, search):
                    first += found
            if not request.follow:
                yield PrependedLines(list(first))
                return
            request = replace(request, tail=None, since_s=max(now_s, request.since_s or now_s))
        async with self._open_unfiltered_log(request) as lines:
            yield PrependedLines(list(first), MatchingLines(lines, search))

    @asynccontextmanager
    async def _open_unfiltered_log(self, request: LogRequest) -> AsyncIterator[AsyncIterator[LogLines]]:
        kept, task_id = self._kept_logs, request.task_id
        container = self._tasks.container(task_id)
        # A stopped container's log is saved just before the container is removed.
        if kept is not None and (container is None or container.status == "exited") and kept.has_log(task_id):
            yield kept.lines(task_id, tail=request.tail, since_s=request.since_s, until_s=request.until_s)
            return
        engine_id = self._engine_id(task_id)
        with _translate_engine_errors(task_id):
            async with self._engine.logs(
                engine_id,
                tail=request.tail,
                since_s=request.since_s,
                until_s=request.until_s,
                follow=request.follow,
            ) as lines:
                if not request.follow:
                    yield lines
                    return
                async with read_ahead(lines, time.time) as ahead:
                    yield ahead

    @asynccontextmanager
    async def exec_stream(self, request: ExecRequest) -> AsyncIterator[ExecStream]:
        engine_id = self._engine_id(request.task_id)
        with _translate_engine_errors(request.task_id):
            async with self._engine.exec_stream(
                engine_id,
                request.command,
                tty=request.tty,
                env=request.env,
                user=request.user,
                workdir=request.workdir,
            ) as command:
                yield _ErrorTranslatingExecStream(command, request.task_id)

    @asynccontextmanager
    async def port_stream(self, request: PortRequest) -> AsyncIterator[ExecStream]:
        container = self._tasks.container(request.task_id)
        if container is None:
            raise ContainerGone(f"container {request.task_id} has not been created, or is gone")
        async with connect_to_container_port(
            container, request.task_id, request.port, own_network=self._engine.name != "process"
        ) as (stream):
            yield stream

    @asynccontextmanager
    async def read_files(self, request: FileRequest) -> AsyncIterator[AsyncIterator[bytes]]:
        engine_id = self._engine_id(request.task_id)
        with _translate_engine_errors(request.task_id, request.path):
            async with self._engine.read_files(engine_id, request.path) as pieces:
                yield _ErrorTranslatingChunks(pieces, request.task_id)

    async def write_files(self, request: FileRequest, pieces: AsyncIterator[bytes]) -> None:
        engine_id = self._engine_id(request.task_id)
        with _translate_engine_errors(request.task_id, request.path):
            await self._engine.write_files(engine_id, request.path, pieces)


class _ErrorTranslatingChunks(AsyncIterator[bytes]):
    """An iterator over an archive's chunks from an engine, which translates errors to GatewayError."""

    def __init__(self, pieces: AsyncIterator[bytes], task_id: str) -> None:
        self._pieces = pieces
        self._task_id = task_id

    async def __anext__(self) -> bytes:
        with _translate_engine_errors(self._task_id):
            return await anext(self._pieces)


class _ErrorTranslatingExecStream:
    """An engine's `ExecStream`, whose errors are translated to GatewayError."""

    def __init__(self, command: ExecStream, task_id: str) -> None:
        self._command = command
        self._task_id = task_id

    async def send(self, data: bytes) -> None:
        with _translate_engine_errors(self._task_id):
            await self._command.send(data)

    async def send_eof(self) -> None:
        with _translate_engine_errors(self._task_id):
            await self._command.send_eof()

    async def receive(self) -> tuple[LogStreamName, bytes]:
        with _translate_engine_errors(self._task_id):
            return await self._command.receive()

    async def resize(self, *, columns: int, rows: int) -> None:
        with _translate_engine_errors(self._task_id):
            await self._command.resize(columns=columns, rows=rows)

    async def exit_code(self) -> int | None:
        with _translate_engine_errors(self._task_id):
            return await self._command.exit_code()
