"""Managed database settings of compose services: `database` and `without_copy` under `x-hivemind`. Pure.

`without_copy` says whether commits wait or continue while the database has no synchronous standby. This module also
detects plain PostgreSQL services that could become managed databases.
"""

import posixpath
from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.model import ComposeProject
from consensus.model.app_spec import AppSpec
from consensus.model.database import (
    MIN_POSTGRES_MAJOR,
    POSTGRES_IMAGES,
    DatabaseKind,
    WithoutCopy,
    guess_postgres_major,
)
from consensus.model.image import repository
from consensus.model.volume import Volume


class _DatabaseSettings(Struct, frozen=True):
    database: DatabaseKind | None = None
    without_copy: WithoutCopy = "continue"


def apply_database_settings(
    project: ComposeProject, apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Return `apps`, keyed by service name, with each service's `database` and `without_copy` settings applied."""
    result = dict(apps)
    for name, app in apps.items():
        own, place = project.services[name].get(EXTENSION), f"services.{name}.{EXTENSION}"
        if isinstance(own, dict) and (given := convert_or_note(own, _DatabaseSettings, place, notes)) is not None:
            result[name] = replace(app, database=given.database, without_copy=given.without_copy)
    return result


def suggest_managed_databases(apps: Mapping[str, AppSpec], volumes: Mapping[str, Volume]) -> Iterator[DeployNote]:
    for name in list_unmanaged_postgres_apps(apps, volumes):
        yield DeployNote(
            f"services.{name}",
            f"with `{EXTENSION}: {{database: postgres}}`, this PostgreSQL loses no commit when its node fails if a"
            " second node has a replica, and supports point-in-time recovery: see `hivemind help postgres`",
        )


def list_unmanaged_postgres_apps(apps: Mapping[str, AppSpec], volumes: Mapping[str, Volume]) -> Iterator[str]:
    """Yield the name of each PostgreSQL app that lacks the `database` setting but is eligible for it."""
    for name, app in apps.items():
        is_single = not app.is_global and app.max_replicas <= 1
        # A volume that the file does not declare is either external or anonymous.
        has_data = any(
            not mount.read_only and (mount.name not in volumes or volumes[mount.name].type == "local")
            for mount in app.volumes
        )
        if app.database is None and is_single and has_data and runs_manageable_postgres(app):
            yield name


def runs_manageable_postgres(app: AppSpec) -> bool:
    """Return whether the app runs a PostgreSQL server of a version that Hivemind can manage."""
    major = guess_postgres_major(app.image)
    if not POSTGRES_IMAGES.fullmatch(repository(app.image).rpartition("/")[2]) or (
        major is not None and major < MIN_POSTGRES_MAJOR
    ):
        return False
    words = list_command_line_words(app)
    # The official entrypoint passes arguments that start with a dash to the server.
    return not words or words[0].startswith("-") or posixpath.basename(words[0]) == "postgres"


def list_command_line_words(app: AppSpec) -> list[str]:
    """Return the app's entrypoint, command and arguments as words, without a leading `docker-entrypoint.sh`."""
    words = [word for part in (app.entrypoint, app.command, app.args) for word in _split_command(part)]
    return words[1:] if words and posixpath.basename(words[0]) == "docker-entrypoint.sh" else words


def _split_command(command: str | list[str] | None) -> list[str]:
    return command.split() if isinstance(command, str) else list(command or ())
