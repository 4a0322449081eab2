"""What a stack should be. Restarts, rollbacks, backups and restores read this row instead of inferring it."""

from __future__ import annotations

from msgspec import Struct, field

from consensus.model.adoption import AdoptedProject
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeploySource, SavedDeploy
from consensus.model.stack_rendering import RenderedUpdate, Rendering


class CurrentDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The version that a stack runs, apart from manual changes and an open deploy.

    It is a copy, because a restore can install a deploy that was pruned, or that another stack or cluster has made.

    Attributes:
        number: the deploy's number in this stack's history; 0 if it has none there.
        restore: the number of the restore that installed it; 0 if the deploy itself did.
        objects: all members of the stack, with their digests and secret versions. After a restore, they include the
            manual changes that the recovery point had.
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
    """One row per stack, from its first settings or deploy until it is deleted. Apps have their bare names.

    Attributes:
        current: None until a deploy has succeeded. Only the state machine sets it, in the entry that decides a result.
        baseline: the members with their manual changes, as they were before an open or failed deploy; else None.
        started: during such a deploy, the revision of each service that was already past its migrations. Its replicas
            do not wait for newer ones.
        completed: the revision of each one-shot that has succeeded, even if its container is gone or runs again.
        rendering: the newest source that no rollback or restore has replaced, and the rendered spec that each service
            has received. None until the stack is deployed at feature level 8.
        updates: the rendered specs of the running rollouts.
        rendered_settings: the version of the settings when `rendering` was stored.
        adopted: the compose project that the stack has replaced.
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
