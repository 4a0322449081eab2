"""Rollback checkpoints: the objects that a stack's last deploy replaced, kept so that it can be undone."""

from collections.abc import Iterable

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.stack_rendering import Rendering


class ReplacedObjects(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The previous versions of the objects that a deploy changed.

    Objects are keyed by their name without the namespace. The value is None for an object that the deploy created.
    Specs refer to other objects by name, as users write them, and keep their image digests and secret versions.

    Attributes:
        down: the changed apps that had no serving replica and were not merely restarting.
        completed: the stack's one-shot services that had succeeded. A rollback does not run them again.
        stopped: the apps that a user had stopped, with the replica counts that starting them would have restored.
        files_version: the version of the secret that holds the stack's compose files; 0 if there was none.
        settings_version: the same for the secret that holds the stack's settings.
        rendering: the whole stack's source and rendered specs at that time; None if it had none.
    """

    apps: dict[str, AppSpec | None] = field(default_factory=dict)
    jobs: dict[str, JobSpec | None] = field(default_factory=dict)
    policies: dict[str, NetworkPolicy | None] = field(default_factory=dict)
    down: list[str] = field(default_factory=list)
    files_version: int = 0
    settings_version: int = 0
    completed: list[str] = field(default_factory=list)
    stopped: dict[str, int] = field(default_factory=dict)
    rendering: Rendering | None = None

    def caused_any_failure(self, failed: Iterable[str]) -> bool:
        """Return whether the deploy is to blame for a failure.

        It is if it changed one of the `failed` apps or jobs that was working before.
        """
        return any((name in self.apps or name in self.jobs) and name not in self.down for name in failed)


class ComingPorts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The TCP container ports to which an app's routes and published ports will forward traffic after the deploy."""

    routed: list[int] = field(default_factory=list)
    published: list[int] = field(default_factory=list)


class FailedDeploy(Struct, frozen=True, kw_only=True):
    """A deploy that was rolled back. `names` lists the failed apps and jobs, without their namespace."""

    names: list[str]
    began_at_s: float


class StackCheckpoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The rollback target for a stack's last deploy. It is deleted with the stack's last app.

    Attributes:
        id: identifies the deploy, so that its failure cannot roll back a later deploy.
        is_of_run: whether the stack's git pipeline created the checkpoint. Failed pipeline runs add to the checkpoint
            and a successful run deletes it, so a rollback always returns to the last good commit.
        is_open: whether the deploy has deferred changes to its last stage.
        earlier: the previous deploy's rollback target, which replaces `before` if this deploy fails and is rolled back.
        coming_ports: the ports of each app that takes over a domain or published port once it is healthy. Its replicas
            must be listening on these ports before the switch.
        failure: a later deploy that failed, kept until the next deploy.
    """

    stack: str
    id: str
    is_of_run: bool = False
    is_open: bool = False
    before: ReplacedObjects
    earlier: ReplacedObjects | None = None
    coming_ports: dict[str, ComingPorts] = field(default_factory=dict)
    failure: FailedDeploy | None = None

    @property
    def has_nothing_to_roll_back(self) -> bool:
        """Whether the checkpoint only records a failure, and has no deploy left to roll back."""
        return self.before == ReplacedObjects()
