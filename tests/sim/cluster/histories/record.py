"""What the user, the containers and the client have seen in a history. Times are simulated seconds."""

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import trio

from tests.sim.cluster.histories.notation import History, Step
from tests.sim.cluster.histories.project import STACK, Project
from tests.support.simulated.programs import Process

Rows = tuple[int, ...]
"""The contents of a volume. No row number is used twice."""


class Effect(enum.Flag):
    """What the manual lets an operation do."""

    NONE = 0
    DEPLOYS = enum.auto()
    RESTORES = enum.auto()
    """Stops the stack, and replaces its code and data."""
    STOPS = enum.auto()
    """The stack may be down until another command starts it."""
    STARTS = enum.auto()
    """Runs the current migration again."""
    RESTARTS = enum.auto()
    """Replaces the containers without a deploy."""
    REPLACES_DATA = enum.auto()
    LOSES_NODE = enum.auto()
    CORDONS = enum.auto()
    MOVES = enum.auto()
    CHANGES_SECRET = enum.auto()
    REPLACES_FILES = enum.auto()
    """Concerns only the neighbour stacks."""


@dataclass(frozen=True)
class Key:
    """A setting. `kind` is `variable`, `field`, `build`, `domain`, `database` or `extension`;

    `service` is None for the stack's own."""

    kind: str
    name: str
    service: str | None = None

    def __str__(self) -> str:
        return f"{self.kind} {self.name}" + f" of {self.service}" * bool(self.service)


@dataclass(frozen=True)
class Value:
    """The value of a setting. Only variables and fields have a text, and extensions their parent."""

    text: str
    is_secret: bool = False


@dataclass
class Change:
    """A request to change a setting.

    Attributes:
        text: None to unset it.
        is_secret: None if a secret variable is to stay secret.
        at_s, answered_s: when it was sent, and when the response came.
        is_stored: whether it stays whatever becomes of its deploy, as with the settings of a repository.
    """

    key: Key
    text: str | None
    is_secret: bool | None
    at_s: float
    answered_s: float = math.inf
    is_stored: bool = False

    def apply(self, old: Value | None) -> Value | None:
        is_secret = bool(old and old.is_secret) if self.is_secret is None else self.is_secret
        return None if self.text is None else Value(self.text, is_secret)


@dataclass(eq=False)
class Operation:
    """A command or a fault. One that starts a run has no effect, and begins again, until its build has ended.

    Attributes:
        status: `sent`, `refused`, `unknown` if the response was lost, `done`, or the status that the cluster reports.
        number: of its deploy or restore.
        version: the one that a deploy installs, if the user knows it.
        reads_files: whether it deploys the files of `version`, from the folder or from git.
        is_automatic: whether a webhook has started its run.
        subject_created_at: when the service that it pauses was created.
        run_id: of the run that it has started.
        target: the deploy that a rollback returns to, if the user has chosen it.
        data_at_s: the reported time of the data that it restores.
        is_applied: whether a restore has reported that it replaced the stack.
        replaces_host_path: whether a restore has reported that it replaces a folder of a node.
        allows_outage: whether the manual promises no recovery until this fault heals.
    """

    step: Step
    effect: Effect
    began_s: float
    ended_s: float = math.inf
    status: str = "sent"
    message: str = ""
    warnings: list[str] = field(default_factory=list)
    number: int | None = None
    version: int | None = None
    reads_files: bool = False
    is_automatic: bool = False
    subject_created_at: str = ""
    run_id: str = ""
    target: Operation | None = None
    change: Change | None = None
    is_atomic: bool = True
    data_at_s: float | None = None
    is_applied: bool = False
    replaces_host_path: bool = False
    node: int | None = None
    allows_outage: bool = False

    @property
    def name(self) -> str:
        return self.step[0]

    @property
    def keeps_secrets(self) -> bool:
        return "keep-secrets" in self.step

    @property
    def is_open(self) -> bool:
        return self.ended_s == math.inf

    @property
    def is_aborted_by_restore(self) -> bool:
        return self.status == "failed" and self.message.startswith("superseded by restore")

    def __str__(self) -> str:
        return f"`{' '.join(self.step)}`"


@dataclass(eq=False)
class Container:
    """One run of `db`, `migrate`, `web` or an `added` database.

    Attributes:
        volume: that of a database.
        data_path: where a database keeps its rows, unless that is `/data`.
        exit_code: None if it was stopped.
        is_refused: whether a migration has failed because the schema is newer than its own.
    """

    role: str
    version: int
    namespace: str
    service: str
    node: int
    password: str
    volume: str
    process: Process
    started_s: float
    ended_s: float = math.inf
    is_serving: bool = False
    exit_code: int | None = None
    is_refused: bool = False
    data_path: Path | None = None

    @property
    def folder(self) -> Path:
        return self.data_path or self.process.volumes["/data"]

    @property
    def is_running(self) -> bool:
        return self.ended_s == math.inf and not self.process.ended.is_set()

    @property
    def responds(self) -> bool:
        return self.is_running and self.is_serving and not (self.process.is_fenced or self.process.is_frozen)

    def __str__(self) -> str:
        return f"{self.service} of version {self.version} on node {self.node}"


@dataclass(frozen=True)
class Violation:
    invariant: str
    message: str
    at_s: float

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_s:.1f} s: {self.message}"


@dataclass
class Record:
    """`on_violation` is called for the first violation. Later ones are its consequences, and are dropped.

    `closing_s` is the start of the closing sequence. Once `is_over`, containers end because the simulation does.
    `added` are the containers of added databases, and `building` the IDs of the runs that build now.
    """

    history: History
    on_violation: Callable[[], None] = lambda: None
    projects: dict[int, Project] = field(default_factory=dict)
    operations: list[Operation] = field(default_factory=list)
    containers: list[Container] = field(default_factory=list)
    added: list[Container] = field(default_factory=list)
    database_passwords: dict[tuple[str, str], str] = field(default_factory=dict)
    building: set[str] = field(default_factory=set)
    violation: Violation | None = None
    lines: list[str] = field(default_factory=list)
    closing_s: float = math.inf
    is_over: bool = False

    def note(self, text: str) -> None:
        if not self.is_over:
            self.lines.append(f"{trio.current_time():8.2f} {text}")

    def fail(self, invariant: str, message: str) -> None:
        if self.violation is None and not self.is_over:
            self.violation = Violation(invariant, message, trio.current_time())
            self.note(f"VIOLATION {invariant}: {message}")
            self.on_violation()

    def list_operations(self, effect: Effect, since_s: float = 0.0, until_s: float = math.inf) -> list[Operation]:
        """Return the operations with one of these effects that were in progress in this period, unless refused."""
        return [
            each
            for each in self.operations
            if each.effect & effect and each.status != "refused" and each.began_s <= until_s and each.ended_s >= since_s
        ]

    def list_added(self) -> list[Container]:
        return [each for each in self.added if each.is_running and each.namespace == STACK]

    def list_running(self, role: str | None = None, namespace: str = STACK) -> list[Container]:
        return [
            each
            for each in self.containers
            if each.is_running and each.namespace == namespace and role in (None, each.role)
        ]
