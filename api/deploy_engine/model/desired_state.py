"""The desired state of a deploy: the apps, jobs, volumes and other objects that a stack or manifests describe."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from api.http.body import list_allowed_values_at
from consensus.encoding.expansion_limits import spend
from consensus.model.app_spec import HOOK_LABEL, RELEASE_LABEL, STACK_LABEL, AppSpec, Port
from consensus.model.certificate import PemBundle
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.regex_error_messages import reword_regex_error
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_settings import StackSettings
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import WorkloadSpec

OWNER = RELEASE_LABEL
"""The label on objects that a Helm release created. Its value is the release's name."""
HOOK = HOOK_LABEL
"""The label on apps and jobs that a Helm hook created. The release's deploys leave them alone."""
PROJECT_LABEL = "hivemind.project"
"""The label that distinguishes the Compose projects within one stack. The first project has none."""
OWNER_LABELS = (STACK_LABEL, OWNER, HOOK, PROJECT_LABEL)
"""The labels that determine which deploy owns a service."""
MountPaths = Mapping[str, frozenset[str] | None]
"""The container paths of each service's writable mounts, or None if the client has not sent them."""
Texts = dict[str, str | None]


class DeployNote(Struct, frozen=True):
    """A note about a key in a compose file or manifest that Hivemind does not honour.

    Attributes:
        place: the key's path, such as ``services.web.gpus``.
        refused: whether the deploy is rejected, because the stack would not work as its author expects.
    """

    place: str
    message: str
    refused: bool = False

    def __post_init__(self) -> None:
        # Count the note against the request's budget, because thousands of notes may each repeat a long name.
        spend(size=len(self.place) + len(self.message))

    def __str__(self) -> str:
        return f"{self.place}: {self.message}"


class ComposeContent(Struct, frozen=True, kw_only=True):
    """A secret or config in a compose file. The CLI replaces `file` and `environment` with `content`.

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
    """The owner of apps and jobs, such as a stack or Helm release. It owns those whose `label` has the value `name`.

    Attributes:
        adopts: whether it takes over existing apps and jobs that it declares, unless they belong to a Helm release.
        is_stack: whether this Helm release makes up the whole stack of the same name. It then also owns the objects
            that were deployed to that stack from other formats, such as Compose.
    """

    label: str
    name: str
    adopts: bool = False
    is_stack: bool = False

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels that identify this owner's apps, jobs and network policies."""
        return (self.label, STACK_LABEL) if self.is_stack else (self.label,)

    def claims(self, labels: Mapping[str, str], *, is_wanted: bool) -> bool:
        """Return whether an app or job with these labels belongs to this owner, or is taken over by it."""
        takes_over = (self.adopts and is_wanted) or (self.is_stack and labels.get(STACK_LABEL) == self.name)
        return labels.get(self.label) == self.name or (takes_over and OWNER not in labels)

    def __str__(self) -> str:
        return f"{self.label.rpartition('.')[2]} {self.name!r}"


class DesiredObjects(Struct, frozen=True, kw_only=True):
    """The desired objects of a deploy, by name, together with the options for applying them.

    Attributes:
        external: volumes that must already exist.
        volume_policies: the replication settings that the file requests, by volume.
        repeated: the jobs that each deploy deletes and recreates, so that they run again.
        starts: whether the deploy starts stopped apps and exited replicas, as docker compose does.
        paused: the apps that are stopped, and the scheduled jobs that are suspended, whatever their specs say.
        restarts: the apps that get new replicas even if they are unchanged.
        completed: the one-shot services whose desired version has already succeeded, and so does not run again.
        pulls: whether the deploy resolves all image tags again, and not only those with `pull_policy: always`.
        pins: whether the apps' specs pin older versions of secrets and configs, and keep their running images.
        pins_jobs: whether scheduled jobs are pinned to the deploy's image digests even with `pull_policy: always`. Apps
            always are.
        unsized: the apps whose replica count the file does not specify.
        unnumbered_ports: the ports that the deploy publishes on automatically chosen node ports, by app. The app's spec
            has them without `host_address`.
        spared: the apps, jobs and network policies, as (kind, name), that are not desired but must not be deleted.
        project: all services of a Compose project, including those that the deploy leaves alone. None for other
            formats.
        suggestions: hints on what the file could add. Only a dry run shows them, because every deploy would repeat
            them.
        settings: the stack's settings, to be stored with the deploy. By default, the stored settings are used.
        rendering: the record of the deploy's source and rendered specs. None if only part of a stack is deployed.
        kept: the apps whose running replicas are equivalent to the desired ones, and so are not replaced.
        certificate_releases: the saved owners of certificates that a restore brings back; see `Certificate.release`.
        container_names: the `container_name` values of a Compose project, which must be unique on shared networks.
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
    paused: frozenset[str] = frozenset()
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
    notes: tuple[DeployNote, ...]
    suggestions: tuple[DeployNote, ...] = ()
    settings: StackSettings | None = None
    rendering: Rendering | None = None
    kept: frozenset[str] = frozenset()
    certificate_releases: Mapping[str, str | None] = {}
    container_names: frozenset[str] = frozenset()

    def set_owner(self, owner: Owner) -> DesiredObjects:
        """Return a copy with the label of `owner` on all apps, jobs and network policies."""
        return self.add_labels({owner.label: owner.name})

    def add_labels(self, labels: Mapping[str, str]) -> DesiredObjects:
        """Return a copy with `labels` on all apps, jobs and network policies."""

        def changed[W: WorkloadSpec | NetworkPolicy](rows: Mapping[str, W]) -> dict[str, W]:
            return {name: replace(row, labels={**row.labels, **labels}) for name, row in rows.items()}

        return replace(self, apps=changed(self.apps), jobs=changed(self.jobs), policies=changed(self.policies))

    def label_secrets_and_configs(self, labels: Mapping[str, str]) -> DesiredObjects:
        """Return a copy with `labels` on all secrets and configs.

        Only the secrets and configs that a deploy creates get the labels.
        """

        def changed(rows: Mapping[str, ComposeContent]) -> dict[str, ComposeContent]:
            return {name: replace(row, labels={**row.labels, **labels}) for name, row in rows.items()}

        return replace(self, secrets=changed(self.secrets), configs=changed(self.configs))

    def has_service(self, name: str) -> bool:
        return any(each.name == name for spec in self.workloads for each in (spec, *spec.sidecars))

    def select(self, names: Collection[str]) -> DesiredObjects:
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
    def refusals(self) -> list[DeployNote]:
        return [note for note in self.notes if note.refused]


def convert_or_note[T](value: Any, kind: type[T], place: str, notes: list[DeployNote]) -> T | None:
    """Convert `value` to the type `kind`. On failure, add an error to `notes` and return None."""
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        message, _, path = str(error).partition(" - at `$")
        message, path = reword_regex_error(message), path.removesuffix("`")
        if choices := list_allowed_values_at(kind, path.removeprefix(".")):
            message = f"{message}: expected one of {', '.join(map(str, choices))}"
        notes.append(DeployNote(f"{place}{path}", message[:1].lower() + message[1:], refused=True))
        return None
