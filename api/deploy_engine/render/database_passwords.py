"""Mounts the password of each add-on database into the containers whose specs refer to it."""

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.deploy_engine.model.secret_substitution import decode_text, list_container_secret_references, map_containers
from consensus.model.app_spec import AppSpec
from consensus.model.database_connections import format_password_reference
from consensus.model.dependency import Dependency
from consensus.model.job import JobSpec
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts


def mount_database_passwords(wanted: DesiredObjects, settings: StackSettings) -> DesiredObjects:
    """Return `wanted` with a secret mount for each reference to a database password.

    The passwords of removed databases are mounted too. They still exist, and stored specs may still refer to them if
    the stack's files cannot be parsed again.
    """
    mounts = list(map(make_password_mount, sorted({*settings.databases, *settings.retained_images})))

    def convert(container: Any) -> Any:
        names = set(list_container_secret_references(container)) - {
            mount.env for mount in (*container.secrets, *container.configs)
        }
        needed = [mount for mount in mounts if mount.env in names]
        return replace(container, secrets=[*container.secrets, *needed]) if needed else container

    return map_containers(wanted, convert) if mounts else wanted


def refuse_copied_passwords(wanted: DesiredObjects, settings: StackSettings) -> DesiredObjects:
    """Add an error note for each secret or config file that embeds a database password.

    Such a copy would not be updated when the password changes.
    """
    refusals = [
        DeployNote(name, f"cannot contain the password of database {database}; pass it in a variable", refused=True)
        for name, content in {**wanted.secrets, **wanted.configs}.items()
        for database in settings.databases
        if format_password_reference(database) in (decode_text(content).content or "")
    ]
    return replace(wanted, notes=(*wanted.notes, *refusals))


def uses_password(spec: AppSpec | JobSpec, database: str) -> bool:
    return any(
        mount.name == make_password_mount(database).name for mount in list_secret_or_config_mounts(spec, "secrets")
    )


def can_add_dependency(spec: AppSpec | JobSpec, database: str) -> bool:
    """Return whether the service can get a dependency on the database, and has none yet."""
    can_wait = isinstance(spec, AppSpec) or spec.schedule is not None
    return can_wait and all(each.app != database for each in spec.depends_on)


def add_database_dependencies(
    wanted: DesiredObjects, settings: StackSettings, absent: Collection[str]
) -> DesiredObjects:
    """Make each service that uses a database's password start after that database, even if it lacks the URL."""

    def convert(spec: Any) -> Any:
        if spec.name in settings.databases:
            return spec
        others = settings.databases.keys() - {*absent, *settings.get_database_connections(spec.name)}
        names = sorted(name for name in others if uses_password(spec, name) and can_add_dependency(spec, name))
        return (
            replace(spec, depends_on=[*spec.depends_on, *(Dependency(app=name) for name in names)]) if names else spec
        )

    apps, jobs = ({name: convert(spec) for name, spec in specs.items()} for specs in (wanted.apps, wanted.jobs))
    return replace(wanted, apps=apps, jobs=jobs)
