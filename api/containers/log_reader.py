"""The interface for reading a container's log."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from consensus.model.task import Task
from runtime.container_access import LogLines, LogSearch


class LogReader(Protocol):
    """Implemented by `ContainerGateway`, which documents the method, and by `MaskedLogReader`."""

    def logs(
        self,
        task: Task,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
        search: LogSearch | None = None,
        container: str = "",
    ) -> AbstractAsyncContextManager[AsyncIterator[LogLines]]: ...
