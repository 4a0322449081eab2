"""Asks for logs, statistics, health and commands of any container, on this node or over the peer channel."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

from consensus.model.container_access import (
    ContainerGone,
    ContainerStats,
    ExecStream,
    HealthReport,
    LogLines,
    LogSearch,
)
from consensus.model.task import Task
from runtime import labels
from runtime.gateway.exec import EXEC_SERVICE, PORT_SERVICE, ExecRequest, ExecServer, PortRequest, exec_elsewhere
from runtime.gateway.files import FileRequest, FileServer, read_elsewhere, write_elsewhere
from runtime.gateway.local import HEALTH, STATS, LogRequest, NodeContainers
from runtime.gateway.logs import LogServer, read_log_elsewhere
from runtime.peers.nodes import Nodes


class ContainerGateway:
    """Finds the node of a container, and serves those of this node. All methods raise GatewayError.

    `container` names an init container or a sidecar of the task; "" is the main container.
    """

    def __init__(self, nodes: Nodes, local: NodeContainers) -> None:
        self._nodes = nodes
        self._local = local
        local.serve(nodes)
        commands = ExecServer(local)
        nodes.serve_stream(EXEC_SERVICE, commands.serve)
        nodes.serve_stream(PORT_SERVICE, commands.serve_port)
        FileServer(local).serve(nodes)
        LogServer(local).serve(nodes)

    async def stats(self, task: Task, *, container: str = "") -> ContainerStats:
        return await self._nodes.call(_node_of(task), STATS, _id_of(task, container))

    async def health(self, task: Task, *, container: str = "") -> HealthReport:
        """Return the probe results of the task's node, newest first."""
        return await self._nodes.call(_node_of(task), HEALTH, _id_of(task, container))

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
        task_id = _id_of(task, container)
        request = LogRequest(task_id=task_id, tail=tail, since_s=since_s, until_s=until_s, follow=follow, search=search)
        node_id = _node_of(task)
        if node_id == self._nodes.node_id:
            async with self._local.logs(request) as lines:
                yield lines
        else:
            async with read_log_elsewhere(self._nodes, node_id, request) as lines:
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
        node_id = _node_of(task)
        request = ExecRequest(
            task_id=_id_of(task, container),
            command=list(command),
            tty=tty,
            env=dict(env),
            user=user,
            workdir=workdir,
        )
        if node_id == self._nodes.node_id:
            async with self._local.exec_stream(request) as local:
                yield local
        else:
            async with exec_elsewhere(self._nodes, node_id, request) as remote:
                yield remote

    @asynccontextmanager
    async def connect(self, task: Task, port: int) -> AsyncIterator[ExecStream]:
        """A TCP connection to any port of the container, as a command whose input and output it carries."""
        node_id, request = _node_of(task), PortRequest(task_id=task.id, port=port)
        if node_id == self._nodes.node_id:
            async with self._local.port_stream(request) as local:
                yield local
        else:
            async with exec_elsewhere(self._nodes, node_id, request) as remote:
                yield remote

    @asynccontextmanager
    async def read_files(self, task: Task, path: str, *, container: str = "") -> AsyncIterator[AsyncIterator[bytes]]:
        """A file or directory of the container as a tar archive, piece by piece. The iterator raises GatewayError."""
        node_id, request = _node_of(task), FileRequest(_id_of(task, container), path)
        if node_id == self._nodes.node_id:
            async with self._local.read_files(request) as pieces:
                yield pieces
        else:
            async with read_elsewhere(self._nodes, node_id, request) as pieces:
                yield pieces

    async def write_files(self, task: Task, path: str, pieces: AsyncIterator[bytes], *, container: str = "") -> None:
        """Unpack a tar archive into an existing directory of the container."""
        node_id, request = _node_of(task), FileRequest(_id_of(task, container), path)
        if node_id == self._nodes.node_id:
            await self._local.write_files(request, pieces)
        else:
            await write_elsewhere(self._nodes, node_id, request, pieces)


def _id_of(task: Task, container: str) -> str:
    return labels.beside(task.id, container) if container else task.id


def _node_of(task: Task) -> str:
    if task.node_id is None:
        raise ContainerGone(f"container {task.id} is not placed on a node yet")
    return task.node_id
