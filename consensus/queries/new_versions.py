"""The versions of secrets and configs that an app has yet to get. Pure.

A rollback lasts: only versions that are newer than those of the latest deployment count (`App.data_versions`).
"""

from __future__ import annotations

from msgspec import Struct

from consensus.model.app import App
from consensus.model.mounts import DataMount
from consensus.model.namespace import short
from consensus.queries import data_uses
from consensus.queries.data_holds import is_held
from consensus.store.state import State

_NOUNS = {"secrets": "secret", "config_files": "config"}


class NewVersions(Struct, frozen=True):
    """What is new for an app, such as ``secret db-password has version 3``, and since when in Unix seconds."""

    texts: list[str]
    since_s: float


def takes_newest(state: State, table: str, mount: DataMount) -> bool:
    """Return whether a deployment gives the mount the newest version."""
    if (row := getattr(state, table).get(mount.name)) is None:
        return False
    return mount.version is None or 0 < mount.skipped < row.version


def awaits_version(state: State, app: App, table: str, mount: DataMount) -> bool:
    """Return whether the leader is going to give a mount of the app the newest version."""
    if mount.on_change == "none" or not takes_newest(state, table, mount) or is_held(state, app.name):
        return False
    row = getattr(state, table)[mount.name]
    return bool(row.version > app.data_versions.get(f"{table}/{mount.name}", mount.pinned))


def find_new_versions(state: State, app: App) -> NewVersions | None:
    """Return the versions for which the leader will deploy `app` again; None if there are none."""
    texts: dict[str, None] = {}
    since_s = 0.0
    for table, noun in _NOUNS.items():
        rows = getattr(state, table)
        for mount in data_uses.list_data_mounts(app.spec, table):
            if awaits_version(state, app, table, mount):
                row = rows[mount.name]
                texts[f"{noun} {short(mount.name)} has version {row.version}"] = None
                since_s = max(since_s, row.updated_at_s)
    return NewVersions(list(texts), since_s) if texts else None
