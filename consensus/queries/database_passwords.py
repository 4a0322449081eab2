"""Finds the server that an added database's password belongs to, and the apps that still use an older one. Pure."""

from __future__ import annotations

from consensus.log.features import DATABASE_PASSWORDS
from consensus.model.added_database import applies_password, find_added_volume, name_password
from consensus.model.app import App
from consensus.model.namespace import short
from consensus.model.secret import Secret
from consensus.queries import data_uses
from consensus.queries.stack_deploys import find_row
from consensus.store.state import State


def find_server(state: State, secret: Secret) -> App | None:
    """Return the added database whose password is in `secret`; None for other secrets."""
    name = short(secret.name).removesuffix(name_password(""))
    app: App | None = find_row(state, "apps", secret.namespace, name) if name != short(secret.name) else None
    return app if app is not None and find_added_volume(app.spec) is not None else None


def find_following_server(state: State, secret: Secret) -> App | None:
    """Return the server if it takes each new version of `secret`. No app may then stay at an older one."""
    server = find_server(state, secret) if state.feature_level >= DATABASE_PASSWORDS else None
    return server if server is not None and applies_password(server.spec) else None


def is_outdated(app: App, secret: Secret) -> bool:
    """Return whether the app's spec has an older version of `secret` than the newest."""
    mounts = (each for each in data_uses.list_data_mounts(app.spec, "secrets") if each.name == secret.name)
    return any(0 < each.used_version < secret.version for each in mounts)


def list_outdated_apps(state: State, secret: Secret) -> list[App]:
    """Return the apps that have an older version of `secret` than the newest, in the order of their names."""
    apps = filter(None, map(state.apps.get, data_uses.list_users(state, "secrets", secret.name)))
    return sorted((app for app in apps if is_outdated(app, secret)), key=lambda app: app.name)
