"""The deploys of stacks. Each step is replicated, so any leader can finish a deploy or roll it back."""

from __future__ import annotations

import enum
from typing import Literal

from msgspec import Struct, field

from consensus.model.adoption import Adoption
from consensus.model.deployment import FailedReplica
from consensus.model.ownership import AuthorRights, Person
from consensus.model.stack_checkpoint import ReplacedObjects

KEPT_DEPLOYS = 10
"""A stack keeps this many of its newest deploys, and of its newest successful deploys of code."""
POINT_FREEZE_S = 2.0
"""How long nodes keep writers frozen for a `DeployPoint`. One that is closed within this time is of one instant."""
DeployMode = Literal["atomic", "immediate", "staged"]
"""Who applies the deferred changes: the cluster, nobody because there are none, or the client's `stage: last`.

Only an atomic deploy is rolled back automatically.
"""
HistoryPosition = tuple[int, int]
"""Of an entry in a stack's history: the newest deploy at that time, and a count of the other entries since."""
SourceKind = Literal["files", "git", "template", "upgrade", "rollback"]


class StackDeployStatus(enum.StrEnum):
    """The stage of a deploy, or its result.

    `queued`: it waits for a migration, a restore, the rollouts of an earlier deploy, or the data of an adopted project.
    `applying`: services are created and updated. `finishing`: old services are deleted, and their ports and domains
    move. `succeeded`: the migrations have exited with 0, and the services serve. `rolled_back`: the previous version
    serves. `failed`: there was nothing to roll back, or the rollback failed too.
    """

    QUEUED = "queued"
    APPLYING = "applying"
    FINISHING = "finishing"
    ROLLING_BACK = "rolling_back"
    SUCCEEDED = "succeeded"
    ROLLED_BACK = "rolled_back"
    FAILED = "failed"
    SUPERSEDED = "superseded"

    @property
    def is_final(self) -> bool:
        return self in (self.SUCCEEDED, self.ROLLED_BACK, self.FAILED, self.SUPERSEDED)


class DeploySource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Where the deployed version comes from.

    Attributes:
        pipeline: with `run_id`, the key of the pipeline whose run has submitted the deploy.
        restores: the number of the deploy that a rollback restores; 0 for the state before the last one.
        settings: for a change of settings, their names. The other fields are then those of the code that runs.
    """

    kind: SourceKind = "files"
    commit: str = ""
    pipeline: str = ""
    run_id: str = ""
    template: str = ""
    restores: int = 0
    settings: tuple[str, ...] = ()


class SavedDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The deploy of a recovery point. Its time tells it from others with that number, as of a deleted stack."""

    number: int = 0
    created_at_s: float = 0.0
    source: DeploySource = DeploySource()


class MigrationStatus(enum.StrEnum):
    """`pending`: it has not started. `unknown`: it was stopped before its end, or its node is lost."""

    PENDING = "pending"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNKNOWN = "unknown"


class Migration(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A deploy's migration. `revision` is its app's or job's; 0 while it is queued, and once it is settled."""

    status: MigrationStatus = MigrationStatus.PENDING
    revision: int = 0


class DeployAuthor(Struct, frozen=True, kw_only=True):
    """Who submitted a deploy. `rights` are those of the request, which the later steps never exceed."""

    person: Person
    username: str
    rights: AuthorRights


class ObjectChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a deploy does with one object.

    Attributes:
        name: without the namespace.
        change: create, update, start, restart, run, delete or none.
        is_deferred: whether all or part of it waits until the services are healthy.
        fields: the names of the changed fields of an app or job.
    """

    kind: str
    name: str
    change: str
    is_deferred: bool = False
    deployment_id: str = ""
    image: str = ""
    fields: tuple[str, ...] = ()

    @property
    def runs_new_code(self) -> bool:
        """Whether its new containers may migrate data. An unchanged app may continue an earlier deploy's rollout."""
        if self.kind not in ("app", "job") or self.fields == ("replicas",):
            return False
        return self.change in ("create", "update", "restart") or bool(self.deployment_id)


class DeployFailure(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An app or job that made a deploy fail. The rollback may delete it, so the last log lines are kept here."""

    name: str
    message: str
    deployment_id: str = ""
    replicas: tuple[FailedReplica, ...] = ()


class DeployPoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The local recovery point of a deploy: snapshots of the stack's pooled volumes, and the code that fits them.

    The deploy's first new container requests it, and none starts until it is closed. So it has the writes that were
    made while images were pulled and old replicas stopped.

    Attributes:
        replaced: the objects that differed from the deploy's before it; None for those that it creates.
        deploy: the one that was current before it; None below feature level 7.
        snapshots: the key of each volume's snapshot, by the volume's key. Retention may have deleted it since.
        missing: why a volume has no snapshot, by its key.
    """

    replaced: ReplacedObjects
    requested_at_s: float | None = None
    closed_at_s: float | None = None
    snapshots: dict[str, str] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    deploy: SavedDeploy | None = None

    @property
    def is_pending(self) -> bool:
        return self.requested_at_s is not None and self.closed_at_s is None


class StackDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A deploy of a stack. Only the newest one of a stack can be open.

    Attributes:
        version: counts the changes of this row. A decision that was made for an older version is refused.
        checkpoint: the id of the `StackCheckpoint` that holds the rollback target; "" if there is none.
        fingerprint: of a staged request, by which its last stage is recognised.
        timeout_s: how long the author is prepared to wait. No default deadline is shorter.
        step_at_s: when the present stage began.
        objects: all members of the stack as this deploy wants them, with their digests and secret versions.
        unsized: the apps whose number of replicas the deploy leaves open.
        down: the apps that did not serve before, and so need not serve after a rollback.
        scaled: the apps that a user has scaled or stopped meanwhile. They keep their number of replicas.
        overridden: the apps and jobs that a user has updated or deleted meanwhile. They are left alone.
        rollback_changes: None until the rollback has been submitted.
        message: why the deploy failed.
        continues: the deploy that left the last working version, if the stack has had none since; else 0.
        follows_restore: the restore that was open when the deploy was queued, and so does not supersede it; else 0.
        point: None if the deploy changes no code, or the stack has no pooled data.
        adoption: of the compose project that the deploy takes over. A failed one is kept until the next deploy.
        migrations: by bare name. Their results do not count as changes for `version`.
        previous_settings: the version of the settings that this deploy has changed; None if it has changed none.
        replaces: the deploy that was current before it, also through a restore; 0 if that is not in this stack's
            history. None until it succeeds, for a first deploy, and below feature level 8.
    """

    stack: str
    number: int
    version: int = 0
    status: StackDeployStatus = StackDeployStatus.APPLYING
    mode: DeployMode = "atomic"
    author: DeployAuthor
    source: DeploySource = DeploySource()
    checkpoint: str = ""
    fingerprint: str = ""
    timeout_s: float = 0.0
    created_at_s: float = 0.0
    step_at_s: float = 0.0
    finished_at_s: float | None = None
    changes: tuple[ObjectChange, ...] = ()
    objects: ReplacedObjects = field(default_factory=ReplacedObjects)
    unsized: tuple[str, ...] = ()
    down: tuple[str, ...] = ()
    scaled: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()
    failures: tuple[DeployFailure, ...] = ()
    rollback_changes: tuple[ObjectChange, ...] | None = None
    message: str = ""
    warnings: tuple[str, ...] = ()
    superseded_by: int = 0
    continues: int = 0
    follows_restore: int = 0
    point: DeployPoint | None = None
    adoption: Adoption | None = None
    migrations: dict[str, Migration] = field(default_factory=dict)
    previous_settings: int | None = None
    replaces: int | None = None

    @property
    def id(self) -> str:
        return make_deploy_id(self.stack, self.number)

    @property
    def saved(self) -> SavedDeploy:
        return SavedDeploy(number=self.number, created_at_s=self.created_at_s, source=self.source)

    @property
    def first_attempt(self) -> int:
        return self.continues or self.number

    @property
    def has_deferred_changes(self) -> bool:
        """Whether it has yet to delete old services, or to move their ports and domains."""
        return self.status is StackDeployStatus.APPLYING and any(each.is_deferred for each in self.changes)

    @property
    def is_queued_rollback(self) -> bool:
        """Whether it is a `stack rollback` that waits for a migration or a restore."""
        return self.status is StackDeployStatus.QUEUED and self.source.kind == "rollback" and self.mode == "immediate"

    @property
    def changes_nothing(self) -> bool:
        return all(each.change in ("none", "start") for each in self.changes)


def make_deploy_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"
