"""What a stack's services are rendered from, and what the render has given each of them.

Every deploy computes ``render(source, settings)``. The source and the result are stored, so that nothing has to be
recovered from the running specs: a service's manual changes are its difference from the stored result.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.volume_group import PolicyRequest

BuildMethod = Literal["", "compose", "dockerfile", "kubernetes", "helm"]
"""How a stack's files become services. Empty if it is unknown, or if the stack has only added services."""


class StoredSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The services that a deploy of files has described, before the stack's settings.

    Attributes:
        commit, template: where the files came from, if from git or the catalogue.
        apps, jobs: by bare name, with their image digests.
        unsized: the apps whose replica count the files leave open.
        secrets, configs: by bare name, the versions that have the files' contents; 0 if no service has that version.
        volume_policies: by bare name, what the files ask of their volumes.
        variables: the stack variables with which the files were read. Secret ones are references.
        revealed: the values of the secret variables that the specs show, in fields that cannot have a reference.
        frozen: the references that replace values which were found by their text. They never follow a variable.
        deferred: further variables that have changed since, and that only a new deploy of the files can apply.
        has_files: whether the stack's stored files belong to this source, so that they can be read again.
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


class Unapplied(Struct, frozen=True, kw_only=True, omit_defaults=True, order=True):
    """Something that a user has asked for, and that the running services lack.

    Attributes:
        kind: `domain` is a saved domain that nothing serves, because its service is gone. `variable` is a stack
            variable that takes effect only with the next deploy of the files. `update` is a service whose rollout has
            failed. `setting` was kept when its deploy was replaced by a rollback. `service` is a worker or cron job
            whose parent is gone. `volume` is a saved mount that nothing has, because its service is gone.
        service: empty for a setting of the whole stack.
        name: the domain, the variable, the setting, the parent or the volume; for an update, its changed fields.
    """

    kind: Literal["domain", "variable", "update", "setting", "service", "volume"]
    service: str = ""
    name: str = ""


class Rendering(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stack's source, and what was rendered from it.

    Attributes:
        apps, jobs: by bare name, without manual changes.
        unsized: the apps whose replica count neither the files nor the settings decide.
        obsolete: the services that the deploy has yet to delete in its last stage.
    """

    source: StoredSource = StoredSource()
    apps: dict[str, AppSpec] = field(default_factory=dict)
    jobs: dict[str, JobSpec] = field(default_factory=dict)
    unsized: tuple[str, ...] = ()
    obsolete: tuple[str, ...] = ()
    unapplied: tuple[Unapplied, ...] = ()


class RenderedUpdate(Struct, frozen=True):
    """The rendered spec that a running deployment brings to an app. It counts as applied once that has completed."""

    deployment_id: str
    spec: AppSpec
