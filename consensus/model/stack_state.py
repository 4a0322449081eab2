"""The desired state of a stack.

Restarts, rollbacks, backups and restores read this row instead of inferring the state from other objects.
"""

from msgspec import Struct, field

from consensus.model.anonymous_volume import SlotVolumes
from consensus.model.compose_adoption import AdoptedProject
from consensus.model.migration_record import MigrationRecords
from consensus.model.mount_source import MountSource
from consensus.model.saved_git_source import SavedGitSource
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeploySource, SavedDeploy
from consensus.model.stack_rendering import RenderedUpdate, Rendering


class CurrentDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The version that a stack is running, ignoring manual changes and any deploy in progress.

    This is a copy of the deploy's data, because a restore can install a deploy that has been pruned, or that belongs to
    another stack or cluster.

    Attributes:
        number: the deploy's number in this stack's history; 0 if it is not in that history.
        restore: the number of the restore that installed this version; 0 if the deploy itself did.
        objects: all of the stack's objects, with their digests and secret versions. After a restore, they include the
            manual changes that the recovery point contained.
    """

    number: int = 0
    restore: int = 0
    created_at_s: float = 0.0
    source: DeploySource = DeploySource()
    objects: ReplacedObjects = field(default_factory=ReplacedObjects)

    @property
    def saved(self) -> SavedDeploy:
        return SavedDeploy(number=self.number, created_at_s=self.created_at_s, source=self.source)


class StackState(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stack's stored state, which exists from its first settings or deploy until it is deleted.

    Apps are keyed by their name without the namespace.

    Attributes:
        current: None until a deploy has succeeded. Only the state machine sets it, in the log entry that decides a
            result.
        baseline: the stack's objects, including manual changes, from before a running or failed deploy; otherwise None.
        started: during a running or failed deploy, the revision of each service whose migrations had already finished.
            That service's replicas do not wait for newer migrations.
        completed: the revision of each one-shot service that has succeeded, even if its container is gone or is running
            again.
        rendering: the stack's source (the services as its files describe them), and the rendered spec that each service
            has received. The source is the newest that no rollback or restore has replaced. None until the stack is
            deployed at feature level 8.
        updates: the rendered specs of the rollouts in progress.
        rendered_settings: the newest settings version that `rendering` is known to reflect.
        adopted: the compose project that the stack took over.
        paused: the apps and jobs that a user has stopped individually. See `consensus.queries.stacks.pauses`.
        migrations: the versions of the migrations that have started on data outside the stack's volumes, such as an
            external database.
        embedded_sources: the mounted paths outside the project's folder that became config files. Another project that
            begins to write to one must know of them.
        disconnected: the repository of a restored stack that has no pipeline, until a user connects a repository or
            deploys other files.
        removed_volumes: the anonymous volumes of deleted services, by service and replica slot, for a rollback.
    """

    stack: str
    current: CurrentDeploy | None = None
    baseline: ReplacedObjects | None = None
    started: dict[str, int] = field(default_factory=dict)
    completed: dict[str, int] = field(default_factory=dict)
    rendering: Rendering | None = None
    updates: dict[str, RenderedUpdate] = field(default_factory=dict)
    rendered_settings: int = 0
    adopted: AdoptedProject | None = None
    paused: tuple[str, ...] = ()
    migrations: MigrationRecords = ()
    embedded_sources: tuple[MountSource, ...] = ()
    disconnected: SavedGitSource | None = None
    removed_volumes: dict[str, dict[str, SlotVolumes]] = field(default_factory=dict)
