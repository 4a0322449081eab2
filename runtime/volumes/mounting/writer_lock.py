"""Makes a container wait to start while another container still writes to the same volume.

The leader avoids such conflicts among the tasks that it knows. This module checks the containers that actually exist on
the node, because the cluster may have forgotten some: their node was considered lost, or their app was deleted while
the daemon was down. During an update, the waiting task also reports which task it is waiting for, and only then does
the leader stop that task.
"""

from collections.abc import Callable, Iterable
from typing import Protocol

from runtime.engine.base import ContainerState
from runtime.volumes.mounting.usage_tracker import ALIVE


class WriterTask(Protocol):
    """A task on this node that may write to a volume. `idle` is true while no container operation is running."""

    @property
    def task_id(self) -> str: ...

    @property
    def wanted(self) -> bool: ...

    @property
    def idle(self) -> bool: ...

    @property
    def container(self) -> ContainerState | None: ...


class VolumeWriterLock:
    """Decides which volume writer must end before another may start.

    `is_contested(task_id, other_id)` returns whether the task must not start writing while the other may still write,
    or None if the cluster does not know both tasks.

    Tasks that the cluster knows exclude each other even if the volume's data was replaced between their starts, for
    example by an undo. Otherwise clients would reach two databases with different contents.
    """

    def __init__(self, is_contested: Callable[[str, str], bool | None]) -> None:
        self._is_contested = is_contested

    def before(self, task: WriterTask, others: Iterable[WriterTask]) -> WriterTask | None:
        """Return a task among `others` that must end before the container of `task` may start, or None.

        Tasks that are already meant to stop are returned first, because they end without any action by the leader.
        """
        if task.container is None or not task.container.writes:
            return None
        for other in sorted(others, key=lambda other: other.wanted):
            if other.task_id == task.task_id:
                continue
            if other.container is None or not other.container.writes:
                continue
            # If a stopped container has an operation in progress, that operation may be its start.
            if other.container.status not in ALIVE and other.idle:
                continue
            is_contested = self._is_contested(task.task_id, other.task_id)
            if is_contested or (is_contested is None and not other.container.writes.isdisjoint(task.container.writes)):
                return other
        return None
