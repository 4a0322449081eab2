"""Naming conventions that identify the server, data volume and password of a stack's add-on database.

An add-on ("added") database is one that the user adds through a stack's settings, not through its files.
"""

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace

IMAGE_LABEL = "hivemind.database-image"
"""The label that a data volume gets when its server is deleted. Its value is the image that last opened the data."""
SET_PASSWORD = "hivemind-set-password"
"""The name (``$0``) of the shell script that sets a starting server's password from its secret."""


def make_data_volume_name(database: str) -> str:
    return f"{database}-data"


def make_password_secret_name(database: str) -> str:
    return f"{database}.password"


def find_added_database_volume(spec: AppSpec) -> str | None:
    """Return the name of the data volume if `spec` is an add-on database's, and otherwise None."""
    name = strip_namespace(spec.name)
    if all(strip_namespace(mount.name) != make_password_secret_name(name) for mount in spec.secrets):
        return None
    return next(
        (mount.name for mount in spec.volumes if strip_namespace(mount.name) == make_data_volume_name(name)), None
    )


def sets_password_at_start(spec: AppSpec) -> bool:
    """Return whether `spec` is an add-on database that sets its password from its secret at each start.

    PostgreSQL and MariaDB servers that were added by version 0.7.0 keep the password from their first start.
    """
    check = None if spec.startup_check is None else spec.startup_check.command
    words = {*(spec.entrypoint or ()), *(spec.args or ()), *(check if isinstance(check, list) else ())}
    return find_added_database_volume(spec) is not None and not words.isdisjoint((SET_PASSWORD, "--requirepass"))
