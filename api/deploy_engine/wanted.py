"""The objects that a stack or manifests ask for."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal, TypeVar

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from api.deploy_engine.notes import Note
from api.http.body import list_values_at
from consensus.model.app_spec import HOOK_LABEL, RELEASE_LABEL, STACK_LABEL, AppSpec, Port
from consensus.model.certificate import PemBundle
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.pattern_words import reword_pattern
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_settings import StackSettings
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import WorkloadSpec

OWNER = RELEASE_LABEL
"""Label of the objects that a release created; its value is the release's name."""
HOOK = HOOK_LABEL
"""Label of the apps and jobs that a hook of a Helm release created, which its deploys leave alone."""
PROJECT_LABEL = "hivemind.project"
"""Label that tells apart the projects in one stack. The first project has none."""
OWNER_LABELS = (STACK_LABEL, OWNER, HOOK, PROJECT_LABEL)
"""These decide which deploy owns a service."""
MountPaths = Mapping[str, frozenset[str] | None]
"""By service, the container paths of its writable mounts; None if the client has not sent them."""
Texts = dict[str, str | None]
T = TypeVar("T")
W = TypeVar("W", bound=WorkloadSpec | NetworkPolicy)


class ComposeContent(Struct, frozen=True, kw_only=True):
    """A secret or a config. The command line replaces `file` and `environment` by `content`.

    Attributes:
        encoding: `base64` for contents that are not text.
    """

    name: str | None = None
    external: bool = False
    content: str | None = None
    encoding: Literal["text", "base64"] = "text"
    file: str | None = None
    environment: str | None = None
    labels: Texts = field(default_factory=dict)


class Owner(Struct, frozen=True):
    """What apps and jobs belong to: those whose `label` has the value `name`.

    Attributes:
        adopts: whether it takes over the apps and jobs that it wants, unless they are those of a Helm release.
        is_stack: whether a release is the whole stack of its name, and so also owns what other formats have deployed.
    """

    label: str
    name: str
    adopts: bool = False
    is_stack: bool = False

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels by which its apps, jobs and network policies are found."""
        return (self.label, STACK_LABEL) if self.is_stack else (self.label,)

    def claims(self, labels: Mapping[str, str], *, is_wanted: bool) -> bool:
        """Return whether an app or job with these labels is its own."""
        takes_over = (self.adopts and is_wanted) or (self.is_stack and labels.get(STACK_LABEL) == self.name)
        return labels.get(self.label) == self.name or (takes_over and OWNER not in labels)

    def __str__(self) -> str:
        return f"{self.label.rpartition('.')[2]} {self.name!r}"


class Wanted(Struct, frozen=True, kw_only=True):
    """The objects by their names.

    Attributes:
        external: volumes that must exist already.
        volume_policies: by volume, the copies that the file asks for.
        repeated: the jobs that are deleted and created again by each deploy, so that they run again.
        starts: whether the deploy starts apps that were stopped, and replicas that have ended, as docker compose does.
        restarts: the apps that get new replicas even if they are unchanged.
        completed: the one-shots whose wanted versions have succeeded before, and do not run again.
        pulls: whether the deploy looks up all tags again, and not only those with `pull_policy: always`.
        pins: whether the apps name their older versions of secrets and configs, and keep their running images.
        pins_jobs: whether scheduled jobs get the deploy's digests even with `pull_policy: always`, as apps do.
        unsized: the apps whose number of replicas the file leaves open.
        unnumbered_ports: by app, the ports that the deploy publishes on free ports of the nodes. The app has them
            without `host_address`.
        spared: the kinds and names of apps, jobs and network policies that are not wanted, but must not be deleted.
        project: all services of a compose project, also those that the deploy leaves alone; None for other formats.
        suggestions: what the file could add. Only a dry run tells them, since each deploy would repeat them.
        settings: those of the stack, to be stored with the deploy. By default, files get the stored ones.
        rendering: what the deploy records of its source and its render; None if it deploys only a part of a stack.
        kept: the apps whose running replicas are as good as the wanted ones, so that they stay.
    """

    apps: Mapping[str, AppSpec]
    volumes: Mapping[str, Volume]
    secrets: Mapping[str, ComposeContent]
    configs: Mapping[str, ComposeContent]
    external: frozenset[str] = frozenset()
    volume_policies: Mapping[str, PolicyRequest] = {}
    jobs: Mapping[str, JobSpec] = {}
    repeated: frozenset[str] = frozenset()
    starts: bool = False
    restarts: frozenset[str] = frozenset()
    completed: frozenset[str] = frozenset()
    pulls: bool = False
    pins: bool = False
    pins_jobs: bool = False
    unsized: frozenset[str]
    unnumbered_ports: Mapping[str, Sequence[Port]] = {}
    policies: Mapping[str, NetworkPolicy] = {}
    certificates: Mapping[str, PemBundle] = {}
    spared: frozenset[tuple[str, str]] = frozenset()
    project: MountPaths | None = None
    notes: tuple[Note, ...]
    suggestions: tuple[Note, ...] = ()
    settings: StackSettings | None = None
    rendering: Rendering | None = None
    kept: frozenset[str] = frozenset()

    def set_owner(self, owner: Owner) -> Wanted:
        """Return a copy with the label of `owner` on all apps, jobs and network policies."""
        return self.add_labels({owner.label: owner.name})

    def add_labels(self, labels: Mapping[str, str]) -> Wanted:
        """Return a copy with `labels` on all apps, jobs and network policies."""

        def changed(rows: Mapping[str, W]) -> dict[str, W]:
            return {name: replace(row, labels={**row.labels, **labels}) for name, row in rows.items()}

        return replace(self, apps=changed(self.apps), jobs=changed(self.jobs), policies=changed(self.policies))

    def label_contents(self, labels: Mapping[str, str]) -> Wanted:
        """Return a copy with `labels` on all secrets and configs. Only those that a deploy creates get them."""

        def changed(rows: Mapping[str, ComposeContent]) -> dict[str, ComposeContent]:
            return {name: replace(row, labels={**row.labels, **labels}) for name, row in rows.items()}

        return replace(self, secrets=changed(self.secrets), configs=changed(self.configs))

    def has_service(self, name: str) -> bool:
        return any(each.name == name for spec in self.workloads for each in (spec, *spec.sidecars))

    def select(self, names: Collection[str]) -> Wanted:
        """Return a copy with only these apps and jobs."""
        apps = {name: spec for name, spec in self.apps.items() if name in names}
        return replace(self, apps=apps, jobs={name: spec for name, spec in self.jobs.items() if name in names})

    @property
    def specs(self) -> dict[str, Any]:
        """The apps and jobs, by name."""
        return {**self.apps, **self.jobs}

    @property
    def workloads(self) -> list[AppSpec | JobSpec]:
        return [*self.apps.values(), *self.jobs.values()]

    @property
    def refusals(self) -> list[Note]:
        return [note for note in self.notes if note.refused]


def convert_or_note(value: Any, kind: type[T], place: str, notes: list[Note]) -> T | None:
    """Return `value` as `kind`. If that fails, the reason is added to `notes`."""
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        message, _, path = str(error).partition(" - at `$")
        message, path = reword_pattern(message), path.removesuffix("`")
        if choices := list_values_at(kind, path.removeprefix(".")):
            message = f"{message}: expected one of {', '.join(map(str, choices))}"
        notes.append(Note(f"{place}{path}", message[:1].lower() + message[1:], refused=True))
        return None
