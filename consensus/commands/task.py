"""Raft commands for tasks: the leader's scheduling decisions, and status reports from node agents."""

from msgspec import Struct, field

from consensus.commands.base import Command
from consensus.model.migration_record import MigrationTarget
from consensus.model.task import TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter, Wait


class Placement(Struct, frozen=True, omit_defaults=True):
    """The scheduler's decision about one pending task.

    Attributes:
        node_id: the chosen node, or None.
        message: why this node was chosen, or why none was.
        waits_for: what the task waits for before a node can take it, if that is known. `message` explains it.
        migrates: for a stack's migration, the databases that it can reach.
    """

    task_id: str
    node_id: str | None = None
    message: str = ""
    waits_for: Wait | None = None
    migrates: tuple[MigrationTarget, ...] = ()


class PlaceTasks(Command, frozen=True):
    placements: list[Placement]


class CreateTasks(Command, frozen=True):
    """Create replicas of the app's current generation for slots that are free or have an outdated replica.

    From feature level 5, a slot whose replica is on a lost node counts as free. A `revision` of 0 means the app's
    current revision.
    """

    app: str
    slots: list[int]
    revision: int = 0


class RemoveTasks(Command, frozen=True):
    """Mark replicas for removal. Their nodes then stop and remove them.

    `preempted_by` is the higher-priority app that needs their capacity, or "".
    """

    task_ids: list[str]
    preempted_by: str = ""


class RescheduleTasks(Command, frozen=True):
    """Delete the replicas of a lost node, and create a new replica for each slot."""

    task_ids: list[str]


class TaskReport(Struct, frozen=True, omit_defaults=True):
    """The status of one task.

    Attributes:
        waits_for: set while its container is created but must not start yet.
        containers: the statuses of its init containers and sidecars, by name.
    """

    task_id: str
    status: TaskStatus
    waits_for: AwaitsWriter | None = None
    containers: dict[str, TaskStatus] = field(default_factory=dict)


class ReportTasks(Command, frozen=True):
    """Record a batch of task statuses from a node's agent. `removed` are tasks whose containers no longer exist."""

    node_id: str
    reports: list[TaskReport] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
