"""The names by which the server, the data and the password of a stack's added database are recognized."""

from __future__ import annotations

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import short

IMAGE_LABEL = "hivemind.database-image"
"""The label of the volume after its server was deleted. Its value is the image that has last opened the data."""
SET_PASSWORD = "hivemind-set-password"
"""The name (``$0``) of the shell script that gives a starting server the password in its secret."""


def name_volume(database: str) -> str:
    return f"{database}-data"


def name_password(database: str) -> str:
    return f"{database}.password"


def find_added_volume(spec: AppSpec) -> str | None:
    """Return the data volume, as the spec names it, if the spec is that of an added database; else None."""
    name = short(spec.name)
    if all(short(mount.name) != name_password(name) for mount in spec.secrets):
        return None
    return next((mount.name for mount in spec.volumes if short(mount.name) == name_volume(name)), None)


def applies_password(spec: AppSpec) -> bool:
    """Return whether the spec is that of an added database that takes its secret's password at each start.

    PostgreSQL and MariaDB servers that version 0.7.0 has added keep the password of their first start.
    """
    check = None if spec.startup_check is None else spec.startup_check.command
    words = {*(spec.entrypoint or ()), *(spec.args or ()), *(check if isinstance(check, list) else ())}
    return find_added_volume(spec) is not None and not words.isdisjoint((SET_PASSWORD, "--requirepass"))
