"""Request logs, statistics, health, commands and files of any container, on this node or on a peer."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

from consensus.model.task import Task
from runtime import labels
from runtime.container_access import (
    ContainerGone,
    ContainerStats,
    ExecStream,
    HealthReport,
    LayerData,
    LogLines,
    LogSearch,
    WritableLayerScanRequest,
)
from runtime.container_gateway.exec import EXEC, PORT, ExecRequest, PortRequest
from runtime.container_gateway.local_handlers import (
    HEALTH,
    LAYER_DATA,
    READ_FILES,
    STATS,
    WRITE_FILES,
    FileRequest,
    LocalContainerHandlers,
)
from runtime.container_gateway.logs import LOGS, LogRequest
from runtime.peers.rpc import NodeRpc


class ContainerGateway:
    """Routes container requests to the container's node, and registers the handlers for this node's containers.

    In all methods, `container` names an init container or a sidecar of the task; "" means the main container. All
    methods raise GatewayError.
    """

    def __init__(self, nodes: NodeRpc, local: LocalContainerHandlers) -> None:
        self._nodes = nodes
        local.register_rpcs(nodes)

    async def stats(self, task: Task, *, container: str = "") -> ContainerStats:
        return await self._nodes.call(_require_node_id(task), STATS, _get_container_id(task, container))

    async def health(self, task: Task, *, container: str = "") -> HealthReport:
        """Return the container's health probe results from its node, newest first."""
        return await self._nodes.call(_require_node_id(task), HEALTH, _get_container_id(task, container))

    async def find_layer_data(self, task: Task, *, wait_s: float, is_fresh: bool, is_php_site: bool) -> list[LayerData]:
        """Find databases and upload folders stored in the main container's writable layer.

        See `WritableLayerScanRequest`.
        """
        request = WritableLayerScanRequest(task_id=task.id, wait_s=wait_s, is_fresh=is_fresh, is_php_site=is_php_site)
        return await self._nodes.call(_require_node_id(task), LAYER_DATA, request)

    @asynccontextmanager
    async def logs(
        self,
        task: Task,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
        search: LogSearch | None = None,
        container: str = "",
    ) -> AsyncIterator[AsyncIterator[LogLines]]:
        """Open the lines of a log, oldest first, in batches.

        Leaving the context also ends the request at the task's node.

        With `follow`, the iterator ends when the container ends. Waiting for the next batch may be cancelled and
        resumed without losing lines.
        """
        task_id = _get_container_id(task, container)
        request = LogRequest(task_id=task_id, tail=tail, since_s=since_s, until_s=until_s, follow=follow, search=search)
        async with self._nodes.call_streaming(_require_node_id(task), LOGS, request) as lines:
            yield lines

    @asynccontextmanager
    async def exec(
        self,
        task: Task,
        command: Sequence[str],
        *,
        tty: bool,
        container: str = "",
        env: Mapping[str, str] = {},
        user: str = "",
        workdir: str = "",
    ) -> AsyncIterator[ExecStream]:
        """Run a command in the container while the context is open. With `tty`, the command has a terminal."""
        request = ExecRequest(
            task_id=_get_container_id(task, container),
            command=list(command),
            tty=tty,
            env=dict(env),
            user=user,
            workdir=workdir,
        )
        async with self._nodes.call_streaming(_require_node_id(task), EXEC, request) as stream:
            yield stream

    @asynccontextmanager
    async def connect(self, task: Task, port: int) -> AsyncIterator[ExecStream]:
        """Open a TCP connection to any port of the container, wrapped as an `ExecStream`."""
        async with self._nodes.call_streaming(
            _require_node_id(task), PORT, PortRequest(task_id=task.id, port=port)
        ) as stream:
            yield stream

    @asynccontextmanager
    async def read_files(self, task: Task, path: str, *, container: str = "") -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a file or directory of the container as a tar archive, in chunks. The iterator raises GatewayError."""
        request = FileRequest(_get_container_id(task, container), path)
        async with self._nodes.call_streaming(_require_node_id(task), READ_FILES, request) as pieces:
            yield pieces

    async def write_files(self, task: Task, path: str, pieces: AsyncIterator[bytes], *, container: str = "") -> None:
        """Unpack a tar archive into an existing directory of the container."""
        request = FileRequest(_get_container_id(task, container), path)
        await self._nodes.call_streaming(_require_node_id(task), WRITE_FILES, request, pieces)


def _get_container_id(task: Task, container: str) -> str:
    return labels.side_container_id(task.id, container) if container else task.id


def _require_node_id(task: Task) -> str:
    if task.node_id is None:
        raise ContainerGone(f"container {task.id} is not placed on a node yet")
    return task.node_id
