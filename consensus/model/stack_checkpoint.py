"""What the last deploy of a stack has replaced, so that the whole stack can return to it."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.stack_rendering import Rendering


class ReplacedObjects(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The objects that a deploy has changed, by their bare names, as they were before; None for those that it created.

    Specs have names for keys, as users write them, and keep their digests of images and versions of secrets.

    Attributes:
        down: the apps among them that had no serving replica, and were not just restarting.
        completed: the stack's one-shots that had succeeded. A return to them does not run them again.
        stopped: the apps that a user had stopped, with the replica counts that a start would have given them.
        files_version: the version of the secret with the stack's compose files; 0 if there was none.
        settings_version: likewise, of the secret with its settings.
        rendering: of the whole stack at that time; None if it had none.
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

    def has_broken(self, failed: Iterable[str]) -> bool:
        """Return whether the deploy has changed one of the `failed` apps and jobs, which was not down before."""
        return any((name in self.apps or name in self.jobs) and name not in self.down for name in failed)


class ComingPorts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The TCP ports of an app's containers to which routes, and ports of the nodes, will lead after the deploy."""

    routed: list[int] = field(default_factory=list)
    published: list[int] = field(default_factory=list)


class FailedDeploy(Struct, frozen=True, kw_only=True):
    """A deploy that was taken back. `names` are the bare ones of the apps and jobs that failed."""

    names: list[str]
    began_at_s: float


class StackCheckpoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The way back from the last deploy of a stack. It ends with the stack's last app.

    Attributes:
        id: names the deploy, so that its failure does not take back a later one.
        is_of_run: whether runs of the stack's pipeline made it. They add to it until one succeeds, which deletes it, so
            that it leads to the last good commit.
        is_open: whether the deploy has left changes for its last stage.
        earlier: `before` of the deploy before, which counts again when this deploy has failed and was taken back.
        coming_ports: by bare name, for the apps that take over a domain or a port once they are healthy. Their replicas
            must listen there before.
        failure: the later deploy that has failed, until the next one.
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
    def is_spent(self) -> bool:
        """Whether it only remembers a failure, and has no deploy to take back."""
        return self.before == ReplacedObjects()
