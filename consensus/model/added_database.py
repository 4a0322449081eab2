"""The names by which the server and the data of a stack's added database are recognized."""

from __future__ import annotations

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import short

IMAGE_LABEL = "hivemind.database-image"
"""The label of the volume after its server was deleted. Its value is the image that has last opened the data."""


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
