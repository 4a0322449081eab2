"""Finds new versions of secrets and configs that must be rolled out to an app automatically.

`App.data_versions` records the versions that the app's latest deployment tried. Only newer versions are rolled out, so
that a rollback is not reverted automatically. The password of a database created with `hivemind database add` is the
exception, because its server accepts only the newest version.
"""

from msgspec import Struct

from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.legacy_messages import is_rollout_of_secret
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata, make_version_row_key
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import is_app_down
from consensus.queries.rollouts.database_passwords import find_auto_rotating_server, is_outdated
from consensus.queries.volumes.data_holds import is_held
from consensus.store.state import State

_RESOURCE_TYPES = {"secrets": "secret", "config_files": "config"}
PASSWORD_ATTEMPTS = 3
"""How many times the leader tries to deploy an app for one password. Each attempt restarts the server, so attempts are
limited.
"""


class PendingSecretAndConfigVersions(Struct, frozen=True):
    """The new versions that are pending for an app.

    `texts` describes them, as in ``secret db-password has version 3``. `since_s` is the Unix time of the latest one.
    `versions` has their numbers, keyed as in `App.data_versions`.
    """

    texts: list[str]
    since_s: float
    versions: dict[str, int]


def follows_newest_version(state: State, table: str, mount: DataMount) -> bool:
    """Return whether a deployment would update the mount to the newest version."""
    if (row := getattr(state, table).get(mount.name)) is None:
        return False
    return mount.version is None or 0 < mount.skipped < row.version


def has_pending_version(state: State, app: App, table: str, mount: DataMount) -> bool:
    """Return whether the leader will automatically update one of the app's mounts to the newest version."""
    if mount.on_change == "none" or not follows_newest_version(state, table, mount) or is_held(state, app.name):
        return False
    row = getattr(state, table)[mount.name]
    if table == "secrets" and (server := find_auto_rotating_server(state, row)) is not None:
        # If the server cannot apply the new password, its clients keep the one that works.
        return _awaits_database_password_rollout(state, app, row) and (
            not is_outdated(server, row)
            or bool(server.rollout)
            or _awaits_database_password_rollout(state, server, row)
        )
    return bool(row.version > app.data_versions.get(f"{table}/{mount.name}", mount.pinned))


def _awaits_database_password_rollout(state: State, app: App, secret: Secret) -> bool:
    if not is_outdated(app, secret):
        return False
    attempts = (each for each in state.list_deployments(app.name) if _is_attempt_for(state, each, secret))
    failures = sum(each.status.finished and each.status is not DeploymentStatus.COMPLETED for each in attempts)
    return failures < PASSWORD_ATTEMPTS


def _is_attempt_for(state: State, deployment: Deployment, secret: Secret) -> bool:
    """Return whether the leader created `deployment` for the secret's newest version."""
    if not deployment.triggers:
        return is_rollout_of_secret(deployment.reason, strip_namespace(secret.name), secret.version)
    version = state.secret_versions[make_version_row_key(secret.name, secret.version)]
    is_same_number = deployment.triggers.get(f"secrets/{secret.name}") == secret.version
    # A secret that was deleted and created again reuses the numbers.
    return is_same_number and version.created_index <= deployment.created_index


def awaits_database_server(state: State, app: App) -> bool:
    """Return whether deploying the app for a new database password must wait, because it would fail now.

    A client waits until the server is running with the new password. A server whose attempt has failed waits until it
    is running again, so that a lost node does not use up its attempts.
    """
    for mount in secret_and_config_usage.list_secret_or_config_mounts(app.spec, "secrets"):
        secret = state.secrets.get(mount.name)
        if secret is None or (server := find_auto_rotating_server(state, secret)) is None:
            continue
        if not has_pending_version(state, app, "secrets", mount):
            continue
        if server.name != app.name:
            if is_outdated(server, secret) or is_app_down(state, server):
                return True
        elif app.data_versions.get(f"secrets/{secret.name}") == secret.version and is_app_down(state, app):
            return True
    return False


def _describe_new_version(table: str, row: SecretOrConfigMetadata) -> str:
    return f"{_RESOURCE_TYPES[table]} {strip_namespace(row.name)} has version {row.version}"


def find_versions_to_roll_out(state: State, app: App) -> PendingSecretAndConfigVersions | None:
    """Return the new versions for which the leader will redeploy `app`, or None if there are none."""
    texts: dict[str, None] = {}
    versions: dict[str, int] = {}
    since_s = 0.0
    for table in _RESOURCE_TYPES:
        rows = getattr(state, table)
        for mount in secret_and_config_usage.list_secret_or_config_mounts(app.spec, table):
            if has_pending_version(state, app, table, mount):
                row = rows[mount.name]
                texts[_describe_new_version(table, row)] = None
                versions[f"{table}/{mount.name}"] = row.version
                since_s = max(since_s, row.updated_at_s)
    return PendingSecretAndConfigVersions(list(texts), since_s, versions) if texts else None
