"""Copies, managed databases and backups for the project of a template."""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from api.dispatch.batch import Operation
from api.formats.apply.wanted import Wanted
from api.formats.catalog.layout import Layout
from api.formats.catalog.model import TemplateBackups
from api.formats.compose.databases import list_plain_servers, runs_postgres
from api.views.backup import ScheduleBody
from consensus.model.app_spec import AppSpec
from consensus.model.backup import Dump
from consensus.model.image import repository
from consensus.model.namespace import name_from, qualified
from consensus.model.volume_group import LEAST_NODES_TO_FENCE
from consensus.queries.namespaces import map_namespaces
from consensus.queries.volume_groups import count_pool_hosts
from consensus.store.names import find_key
from consensus.store.state import State

_DATA = {"postgres": "/var/lib/postgres", "mysql": "/var/lib/mysql", "redis": "/data"}
"""Where the official images keep their data, by the preset of their dumps."""


def can_protect(state: State, stack: str) -> bool:
    """Return whether enough nodes can have copies for one to take over by itself."""
    return count_pool_hosts(state, stack) >= LEAST_NODES_TO_FENCE


def add_protection(layout: Layout, wanted: Wanted) -> None:
    """Add the lines for copies and databases to `layout`, whose objects are `wanted`. Raises BrokenTemplate."""
    if any(volume.type == "local" for volume in wanted.volumes.values()):
        layout.get_extension().setdefault("copies", "2")
    servers = set(list_plain_servers(wanted.apps, wanted.volumes))
    for name in layout.services:
        if name.lower() in servers:
            layout.get_extension(name).setdefault("database", "postgres")


def describe_protection(wanted: Wanted, *, is_declined: bool) -> Iterator[str]:
    """Yield sentences on what survives a machine, and on what that costs."""
    local = [name for name, volume in wanted.volumes.items() if volume.type == "local"]
    copied = [
        name for name in local if name in wanted.volume_policies and (wanted.volume_policies[name].copies or 1) > 1
    ]
    if copied:
        yield (
            f"A second node keeps a copy of {_list_volumes(copied)}, and takes over if the first one dies. That takes"
            " the space twice, and writes are slower in the storage pool."
        )
    for name, app in wanted.apps.items():
        if app.database is not None:
            yield f"{name} confirms each commit on a second node, so none is lost. Each waits for that node's disk."
    if alone := [name for name in local if name not in copied]:
        why = "" if is_declined or copied else f" With {LEAST_NODES_TO_FENCE} nodes, installing again adds copies."
        yield f"The template asks for no copy of {_list_volumes(alone)}.{why}"


def plan_backups(
    state: State, stack: str, wanted: Wanted, backups: TemplateBackups
) -> tuple[dict[str, Operation], list[str]]:
    """Return the operations that give each volume without a backup schedule one, by their titles, and sentences."""
    homes = map_namespaces(state, "volumes")
    operations, sentences = {}, []
    for name, volume in wanted.volumes.items():
        users = [app for app in wanted.apps.values() if any(mount.name == name for mount in app.all_volumes)]
        if volume.type != "local" or not users:
            continue
        if any(state.list_backup_schedules(find_key(homes, stack, name) or "")):
            sentences.append(f"Volume {name} keeps the backup schedule that it has.")
            continue
        dump = next(filter(None, (_choose_dump(app, name) for app in users)), None)
        body = ScheduleBody(
            name=qualified(stack, name_from(f"{stack}-{name}")),
            volume=qualified(stack, name),
            schedule=backups.schedule,
            target=backups.target,
            passphrase=backups.passphrase,
            dump=dump,
        )
        operations[f"backups of volume {name}"] = Operation("POST", "/backup-schedules", msgspec.to_builtins(body))
        how = "its files" if dump is None else f"a dump of {dump.app}"
        if any(app.database is not None for app in users):
            how = "base backups and the WAL, from which any second can be restored"
        sentences.append(f"Volume {name} is backed up {backups.schedule}, as {how}.")
    return operations, sentences


def _choose_dump(app: AppSpec, volume: str) -> Dump | None:
    """Return the dump of the database that `app` keeps in `volume`; None if its files are the right backup."""
    program = repository(app.image).rpartition("/")[2]
    if runs_postgres(app) or program == "postgres":
        dump = None if app.database is not None else Dump(app=app.name, preset="postgres")
    elif re.fullmatch("mysql|mariadb", program):
        dump = Dump(app=app.name, preset="mysql")
    else:
        dump = Dump(app=app.name, preset="redis") if re.fullmatch("redis|valkey", program) else None
    paths = [mount.mount_path for mount in app.volumes if mount.name == volume]
    return dump if dump is not None and any(path.startswith(_DATA[dump.kind]) for path in paths) else None


def _list_volumes(names: list[str]) -> str:
    return f"volume{'s' if names[1:] else ''} {', '.join(names)}"
