"""Makes a container wait for others that still write to the same volume.

The leader avoids such conflicts among the tasks that it knows. This module checks the containers that exist on the
node, because the cluster may have forgotten some: their node counted as lost, or their app was deleted while the daemon
was down. In an update, the waiting task also reports which task it waits for, and only then the leader stops that one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from runtime.engine.base import ContainerState
from runtime.volumes.uses import ALIVE


class Writer(Protocol):
    """A task on this node. `idle` is true while no operation on its container is running."""

    @property
    def task_id(self) -> str: ...

    @property
    def wanted(self) -> bool: ...

    @property
    def idle(self) -> bool: ...

    @property
    def container(self) -> ContainerState | None: ...


class VolumeTurns:
    """`is_contested(task_id, other_id)`: whether the task must not start to write while the other may still write; None
    if the cluster does not know both.

    Known tasks take turns even if the volume has got other data between their starts, as by an undo: clients would
    otherwise reach two databases with different contents.
    """

    def __init__(self, is_contested: Callable[[str, str], bool | None]) -> None:
        self._is_contested = is_contested

    def before(self, task: Writer, others: Iterable[Writer]) -> Writer | None:
        """One of `others` that must end before the container of `task` may start; None if there is none.

        Unwanted tasks come first, because those end without an action of the leader.
        """
        if task.container is None or not task.container.writes:
            return None
        for other in sorted(others, key=lambda other: other.wanted):
            if other.task_id == task.task_id:
                continue
            if other.container is None or not other.container.writes:
                continue
            # The outstanding operation on a container that does not run may be its start.
            if other.container.status not in ALIVE and other.idle:
                continue
            is_contested = self._is_contested(task.task_id, other.task_id)
            if is_contested or (is_contested is None and not other.container.writes.isdisjoint(task.container.writes)):
                return other
        return None
