"""The state of stack deploys. Every step is replicated, so any leader can finish or roll back a deploy."""

import enum
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.compose_adoption import Adoption
from consensus.model.deployment import FailedReplica
from consensus.model.moment import Moment
from consensus.model.ownership import AuthorRights, Person
from consensus.model.pipeline_run import StartedStep
from consensus.model.stack_checkpoint import ReplacedObjects

KEPT_DEPLOYS = 10
"""A stack keeps this many of its newest deploys, and also this many of its newest successful code deploys."""
POINT_FREEZE_S = 2.0
"""How long nodes keep containers frozen while the volume snapshots for a deploy (`DeployPoint`) are taken.

If all snapshots are taken within this time, they are from the same instant.
"""
DeployMode = Literal["atomic", "immediate", "staged"]
"""How a deploy applies its deferred changes, which wait until the new services are healthy.

With `atomic`, the cluster applies them. With `immediate`, there are none. With `staged`, the client applies them by
sending `stage: last`. Only an atomic deploy is rolled back automatically.
"""
HistoryPosition = tuple[int, int]
"""An entry's position in a stack's history: (the newest deploy at that time, a count of other entries since)."""
DeployStepName = Literal["wait", "migrate", "start", "check", "rollback"]
"""The steps of a submitted deploy, in their order. A deploy skips those that it does not need."""
Timeout = Annotated[float, Meta(ge=0, le=10**9)]
SourceKind = Literal["files", "git", "template", "upgrade", "rollback"]


class StackDeployStatus(enum.StrEnum):
    """The current stage or final result of a deploy.

    `queued`: waiting for a migration, a restore, the rollouts of an earlier deploy, or the data of an adopted project.
    `applying`: services are being created and updated. `finishing`: old services are being deleted, and their ports and
    domains reassigned. `succeeded`: the migrations have exited with 0, and the services are serving. `rolled_back`: the
    previous version is serving. `failed`: there was nothing to roll back to, or the rollback also failed.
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
    """The origin of the deployed version.

    Attributes:
        pipeline: the key of the pipeline that submitted the deploy. `run_id` identifies the run.
        restores: the number of the deploy that a rollback restores; 0 for the state before the last deploy.
        settings: for a settings change, the names of the changed settings. The other fields then describe the code that
            is running.
        keeps_secrets: whether a rollback leaves all secrets at their current values.
        path, files: those of the run's `PipelineStack`. `path` is None without a run, and below feature level 9.
    """

    kind: SourceKind = "files"
    commit: str = ""
    pipeline: str = ""
    run_id: str = ""
    template: str = ""
    restores: int = 0
    settings: tuple[str, ...] = ()
    keeps_secrets: bool = False
    path: str | None = None
    files: tuple[str, ...] = ()


class SavedDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A reference to the deploy that was current at a recovery point.

    The creation time distinguishes it from other deploys with the same number, such as those of a deleted stack.
    """

    number: int = 0
    created_at_s: float = 0.0
    source: DeploySource = DeploySource()


class MigrationStatus(enum.StrEnum):
    """The status of a deploy's data migration.

    `pending`: it has not started. `unknown`: it was stopped before it finished, or its node is lost.
    """

    PENDING = "pending"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNKNOWN = "unknown"


class Migration(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of one of a deploy's data migrations.

    `revision` is the revision of the migration's app or job. It is 0 while the migration is queued, and again once its
    result is final.
    """

    status: MigrationStatus = MigrationStatus.PENDING
    revision: int = 0


class DeployAuthor(Struct, frozen=True, kw_only=True):
    """The user who submitted a deploy. `rights` is the request's permission level, which later steps never exceed."""

    person: Person
    username: str
    rights: AuthorRights


class ObjectChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The change that a deploy makes to one object.

    Attributes:
        name: the object's name without the namespace.
        change: create, update, start, restart, run, delete or none.
        is_deferred: whether all or part of the change waits until the services are healthy.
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
        """Whether the change starts new containers, which might migrate data.

        This includes an unchanged app that continues an earlier deploy's rollout.
        """
        if self.kind not in ("app", "job") or self.fields == ("replicas",):
            return False
        return self.change in ("create", "update", "restart") or bool(self.deployment_id)


class DeployFailure(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An app or job that made a deploy fail. Its last log lines are kept here, as the rollback may delete it."""

    name: str
    message: str
    deployment_id: str = ""
    replicas: tuple[FailedReplica, ...] = ()


class DeployPoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A local recovery point taken during a deploy: snapshots of the volumes in storage pools, and the matching specs.

    The deploy's first new container requests the point, and no new container starts until the snapshots are taken or
    given up. The snapshots therefore include the writes made while images were pulled and old replicas were stopping.

    Attributes:
        replaced: the previous versions of the objects that the deploy changes; None for objects that it creates.
        deploy: the deploy that was current before; None below feature level 7.
        snapshots: maps volume keys to snapshot keys. Retention may have deleted a snapshot since.
        missing: maps the key of each volume without a snapshot to the reason.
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
    """One deploy of a stack. Only a stack's newest deploy can be in progress.

    Attributes:
        version: incremented on every change to this row. A decision based on an older version is refused.
        checkpoint: the id of the `StackCheckpoint` that holds the rollback target; "" if there is none.
        fingerprint: the fingerprint of a staged request, used to recognise its last stage.
        timeout_s: how long the author is prepared to wait. Default deadlines are extended to at least this.
        step_at_s: when the current stage began.
        objects: the desired state of all the stack's objects, with their digests and secret versions.
        unsized: the apps whose replica count the deploy does not specify.
        down: the apps that were not serving before the deploy, and so need not serve after a rollback.
        scaled: the apps that a user scaled or stopped during the deploy, and the jobs that one suspended or resumed.
            They keep their replica count or suspension.
        overridden: the apps and jobs that a user updated or deleted during the deploy. They are left alone.
        rollback_changes: None until the rollback has been submitted.
        message: why the deploy failed.
        continues: the number of the first deploy in the current series of unsuccessful attempts, or 0 if this deploy
            continues no such series.
        follows_restore: the number of the restore that was in progress when the deploy was queued, or 0. That restore
            does not supersede the deploy.
        point: the local recovery point; None if the deploy changes no code or the stack has no pooled volumes.
        adoption: the state of taking over an existing compose project. A failed adoption is kept until the next deploy.
        migrations: the data migrations, by name. Their results do not increment `version`.
        previous_settings: the settings version from before this deploy changed the settings; None if it changed none.
        replaces: the number of the deploy that was current before this one, which a restore may have made current. It
            is 0 if that deploy is not in this stack's history. It is None if this deploy has not succeeded, is the
            stack's first, or ran below feature level 8.
        created_index, finished_index: see `Moment`.
        secret_versions: the versions that the deploy read of the secrets that its variables refer to, by row key. Empty
            below feature level 9.
        is_cancelled: see `AdvanceStackDeploy.cancels`.
        steps: the steps that the deploy has reached. They do not increment `version`. Empty below feature level 9.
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
    created_index: int = 0
    finished_index: int = 0
    secret_versions: dict[str, int] = field(default_factory=dict)
    is_cancelled: bool = False
    steps: tuple[StartedStep, ...] = ()

    @property
    def id(self) -> str:
        return make_deploy_id(self.stack, self.number)

    @property
    def saved(self) -> SavedDeploy:
        return SavedDeploy(number=self.number, created_at_s=self.created_at_s, source=self.source)

    @property
    def first_attempt_number(self) -> int:
        return self.continues or self.number

    @property
    def has_deferred_changes(self) -> bool:
        """Whether the deploy has yet to delete old services or reassign their ports and domains."""
        return self.status is StackDeployStatus.APPLYING and any(each.is_deferred for each in self.changes)

    @property
    def is_queued_rollback(self) -> bool:
        """Whether this is a `stack rollback` that is waiting for a migration or a restore."""
        return self.status is StackDeployStatus.QUEUED and self.source.kind == "rollback" and self.mode == "immediate"

    @property
    def changes_nothing(self) -> bool:
        return all(each.change in ("none", "start") for each in self.changes)

    @property
    def creation(self) -> Moment:
        return Moment(self.created_at_s, self.created_index)

    @property
    def end(self) -> Moment:
        return Moment(self.finished_at_s or 0.0, self.finished_index)


def make_deploy_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"
