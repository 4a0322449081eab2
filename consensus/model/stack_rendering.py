"""The stored inputs and outputs of rendering a stack: its source, and the resulting service specs.

Every deploy computes ``render(source, settings)``. Both the source and the result are stored, so nothing has to be
inferred from the running specs. A service's manual changes are its differences from the stored result.
"""

from typing import Literal

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.volume_group import PolicyRequest

BuildMethod = Literal["", "compose", "dockerfile", "kubernetes", "helm"]
"""The file format from which a stack's services are built. Empty if unknown, or if the stack has only services added
through settings.
"""


class StoredSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The services as described by a stack's deployed files, before the stack's settings are applied.

    Attributes:
        commit, template: the origin of the files, if they came from git or the template catalogue.
        apps, jobs: the specs by name, with their image digests.
        unsized: the apps whose replica count the files do not specify.
        secrets, configs: maps each name to the number of the version that holds the contents from the files, or to 0 if
            no service uses that version.
        volume_policies: the volume policies that the files request, by volume name.
        variables: the stack variables that were used to read the files. Secret variables appear as references.
        revealed: the values of secret variables that appear in the specs, in fields that do not support references.
        frozen: the secret references that were inserted by searching the specs for a secret's value. They are never
            updated when a variable changes.
        deferred: other variables that have since changed, and take effect only when the files are deployed again.
        has_files: whether the stack's stored files match this source, so that they can be read again.
        is_php_site: whether the image is a generated one for PHP, whose written files a deploy must not delete unasked.
    """

    method: BuildMethod = ""
    commit: str = ""
    template: str = ""
    apps: dict[str, AppSpec] = field(default_factory=dict)
    jobs: dict[str, JobSpec] = field(default_factory=dict)
    unsized: tuple[str, ...] = ()
    secrets: dict[str, int] = field(default_factory=dict)
    configs: dict[str, int] = field(default_factory=dict)
    volume_policies: dict[str, PolicyRequest] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    revealed: dict[str, str] = field(default_factory=dict)
    frozen: tuple[str, ...] = ()
    deferred: tuple[str, ...] = ()
    has_files: bool = False
    is_php_site: bool = False


class Unapplied(Struct, frozen=True, kw_only=True, omit_defaults=True, order=True):
    """A change that a user requested but that is not in effect in the running services.

    Attributes:
        kind: `domain` is a saved domain whose service no longer exists. `variable` is a stack variable that takes
            effect only with the next deploy of the files. `update` is a service whose rollout failed. `setting` is a
            setting that was kept when its deploy was replaced by a rollback. `service` is a worker or cron job whose
            parent no longer exists. `volume` is a saved mount whose service no longer exists.
        service: the affected service; empty for a setting of the whole stack.
        name: the domain, variable, setting, parent or volume; for an update, the changed fields.
    """

    kind: Literal["domain", "variable", "update", "setting", "service", "volume"]
    service: str = ""
    name: str = ""


class Rendering(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stack's source, together with the specs that were rendered from it.

    Attributes:
        apps, jobs: the rendered specs by name, without manual changes.
        unsized: the apps whose replica count neither the files nor the settings specify.
        obsolete: the services that the deploy has yet to delete in its last stage.
    """

    source: StoredSource = StoredSource()
    apps: dict[str, AppSpec] = field(default_factory=dict)
    jobs: dict[str, JobSpec] = field(default_factory=dict)
    unsized: tuple[str, ...] = ()
    obsolete: tuple[str, ...] = ()
    unapplied: tuple[Unapplied, ...] = ()


class RenderedUpdate(Struct, frozen=True):
    """The rendered spec that an app's rollout is deploying. It counts as applied once the rollout completes."""

    deployment_id: str
    spec: AppSpec
