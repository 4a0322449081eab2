"""Converts the data of a database for another major version, in a new copy of its volume.

`pg_upgrade` needs the programs of both versions in one file system, and an image has only one. So each image serves a
snapshot of the volume, and the new one loads a dump of the old. That also builds all indexes with the collations of the
new image. The check does the same with the schemas alone, while the app runs.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import structlog
from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import AbortMajorUpgrade, AnyCommand, FinishMajorUpgrade, PassUpgradeCheck
from consensus.model.app_spec import AppSpec
from consensus.model.database import DataFacts, MajorUpgrade
from consensus.model.namespace import short
from consensus.model.quantity import size_text
from consensus.outcomes import Refusal
from consensus.queries.copy_records import list_active_users
from consensus.queries.databases import apply_server_image, find_data_mount
from consensus.queries.undo import get_undo_s
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.databases.versions import locate_in_volume
from runtime.databases.workbench import ROOT, Workbench, locate
from runtime.volumes.data import VolumeData
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.results import DatabaseFailed, VolumeError

log = structlog.get_logger()

_VERSION = re.compile(r"\(PostgreSQL\) ([0-9]+)")


class _Layout(Struct, frozen=True):
    """Where the volume is mounted for the new image, or "" as before, and where the data is in it."""

    mount_path: str
    directory: str


class _Converted(Struct, frozen=True):
    engine_name: str
    layout: _Layout
    major: int


def choose_layout(spec: AppSpec, volume: str, data_directory: str) -> _Layout:
    """Return how the volume gets the path `data_directory` of the container. Raises DatabaseFailed."""
    place = locate_in_volume(spec, data_directory or "/")
    if place is not None and place[0] == volume:
        return _Layout("", place[1])
    # The official image of version 18 expects the volume one level higher.
    if (mount := find_data_mount(spec, volume)) is not None:
        parent = posixpath.dirname(posixpath.normpath(mount.mount_path))
        moved = replace(spec, volumes=[replace(mount, mount_path=parent) if m is mount else m for m in spec.volumes])
        is_free = parent != "/" and all(posixpath.normpath(each.mount_path) != parent for each in spec.volumes)
        if is_free and (place := locate_in_volume(moved, data_directory or "/")) is not None and place[0] == volume:
            return _Layout(parent, place[1])
    raise DatabaseFailed(
        f"{spec.image} keeps its data in {data_directory or 'an unknown place'}, which is not in volume"
        f" {short(volume)}: set PGDATA in the app to the present data directory first"
    )


class Upgrader:
    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        data: VolumeData,
        pool: StoragePool,
        workbench: Workbench,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._data = data
        self._pool = pool
        self._workbench = workbench

    async def run(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        """Do the present stage of an upgrade, and record its result. After a restart it begins again."""
        log.info("database_upgrade_stage", app=app, stage=upgrade.stage, image=upgrade.to.image)
        try:
            await (self._check if upgrade.stage == "checking" else self._convert)(app, data, upgrade)
        except VolumeError as error:
            log.warning("database_upgrade_failed", app=app, reason=str(error))
            await insist(self._proposer, AbortMajorUpgrade(app, upgrade.id, f"{error}. The data is unchanged"))

    async def _record(self, command: AnyCommand) -> None:
        if isinstance(outcome := await insist(self._proposer, command), Refusal):
            raise DatabaseFailed(outcome.message)

    async def _check(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        size_bytes = (await self._data.usage(data.volume)).size_bytes
        if (free_bytes := self._pool.measure().free) < size_bytes:
            raise DatabaseFailed(
                f"the new data needs about {size_text(size_bytes)} beside the old, and the storage pool of node"
                f" {self._node_id} has {size_text(free_bytes)} free"
            )
        async with self._load(app, data, upgrade, is_trial=True) as converted:
            moved = converted.layout.mount_path
        message = (
            f"PostgreSQL {converted.major} accepts the schemas and the settings of version {data.major}."
            f" The app is stopped while {size_text(size_bytes)} of data is converted"
        )
        message += f". The volume is then mounted at {moved}" if moved else ""
        message += "" if get_undo_s(self._fsm.state) else ". There is no way back, because volumes.undo_s is 0"
        await self._record(PassUpgradeCheck(app, upgrade.id, message))

    async def _convert(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        # A replica stays wanted until the leader has stopped it, which it does for an app with dependents.
        await self._fsm.watch.wait_until(
            lambda: all(task.app != app for task in list_active_users(self._fsm.state, data.volume))
        )
        async with self._data.holding_unused(data.volume) as source:
            async with self._load(app, data, upgrade, is_trial=False) as converted:
                pass
            finish = FinishMajorUpgrade(
                app=app,
                upgrade=upgrade.id,
                node_id=self._node_id,
                source=source.name,
                engine_name=converted.engine_name,
                mount_path=converted.layout.mount_path,
                directory=converted.layout.directory,
                major=converted.major,
            )
            await self._record(finish)

    @asynccontextmanager
    async def _load(
        self, app: str, data: DataFacts, upgrade: MajorUpgrade, *, is_trial: bool
    ) -> AsyncIterator[_Converted]:
        """Yield a copy with the converted data. That of a trial is removed afterwards."""
        spec, name = self._fsm.state.apps[app].spec, data.volume
        new_spec = apply_server_image(spec, name, upgrade.to)
        variables = {"DATA": locate(data.directory), "PRELOADED": data.preloaded, "SUPERUSER": data.superuser}
        async with self._data.drafting(name, name, is_clone=True, is_kept=not is_trial) as new_copy:
            async with AsyncExitStack() as stack:
                work = await stack.enter_async_context(self._workbench.make_folder())
                old_copy = await stack.enter_async_context(
                    self._data.drafting(name, name, is_clone=True, is_kept=False)
                )
                new = await stack.enter_async_context(self._workbench.open(new_spec, new_copy.name, work, **variables))
                version, pgdata, user = [*(await new.run("describe_image", ROOT)).split("\n"), "", ""][:3]
                if (match := _VERSION.search(version)) is None or int(match[1]) <= data.major:
                    found = f"PostgreSQL {match[1]}" if match else "no PostgreSQL"
                    raise DatabaseFailed(f"{new_spec.image} has {found}: expected a later version than {data.major}")
                layout = choose_layout(new_spec, name, spec.env.get("PGDATA") or pgdata)
                old = await stack.enter_async_context(self._workbench.open(spec, old_copy.name, work, **variables))
                owner = (await old.run("print_owner", ROOT)).strip()
                await old.run("serve", owner)
                target = locate(layout.directory)
                await new.run("clear", ROOT, NEW=target, OWNER=user)
                await new.run("load", user, PART="schemas" if is_trial else "")
                await new.run("assemble", ROOT, NEW=target, OWNER=user)
                await new.run("check_settings", user, NEW=target)
                if spec.user is not None:
                    await new.run("hand_back", ROOT, NEW=target, OWNER=owner)
            yield _Converted(new_copy.name, layout, int(match[1]))
