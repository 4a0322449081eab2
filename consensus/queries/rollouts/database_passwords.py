"""Queries for rotating the password of a database that was created with `hivemind database add`.

These queries find the database server that a password secret belongs to, and the apps that still use an older password.
"""

from consensus.log.feature_levels import DATABASE_PASSWORDS
from consensus.model.added_database import find_added_database_volume, make_password_secret_name, sets_password_at_start
from consensus.model.app import App
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State


def find_database_server(state: State, secret: Secret) -> App | None:
    """Return the database app whose password is stored in `secret`, or None for any other secret."""
    name = strip_namespace(secret.name).removesuffix(make_password_secret_name(""))
    app: App | None = (
        find_row_by_name(state, "apps", secret.namespace, name) if name != strip_namespace(secret.name) else None
    )
    return app if app is not None and find_added_database_volume(app.spec) is not None else None


def find_auto_rotating_server(state: State, secret: Secret) -> App | None:
    """Return the database app if it automatically applies each new version of `secret`, otherwise None.

    If the server applies each new password, no client app may stay on an older version of the secret.
    """
    server = find_database_server(state, secret) if state.feature_level >= DATABASE_PASSWORDS else None
    return server if server is not None and sets_password_at_start(server.spec) else None


def is_outdated(app: App, secret: Secret) -> bool:
    """Return whether the app's spec uses an outdated version of `secret`."""
    mounts = (
        each
        for each in secret_and_config_usage.list_secret_or_config_mounts(app.spec, "secrets")
        if each.name == secret.name
    )
    return any(0 < each.used_version < secret.version for each in mounts)


def list_apps_with_outdated_password(state: State, secret: Secret) -> list[App]:
    """Return the apps that use an outdated version of `secret`, sorted by name."""
    apps = filter(None, map(state.apps.get, secret_and_config_usage.list_users(state, "secrets", secret.name)))
    return sorted((app for app in apps if is_outdated(app, secret)), key=lambda app: app.name)
