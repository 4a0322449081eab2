"""Helpers for restoring a backup schedule's logical dumps, which a command loads inside a running app."""

from api.admission.host_access.backup_dump_commands import authorise_backup_schedule_dump, authorise_dump_commands
from api.dispatch.call import Call
from api.dispatch.stored_backups import select_readable_backups
from api.http.errors import Conflict
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.database_dumps import add_dump_loader, map_apps_mounting_volume
from consensus.queries.backups.lost_data import warn_of_unused_sources
from runtime.volumes.backups.dump_restores import RestoreDumpRequest
from runtime.volumes.backups.naming_and_retention import (
    explain_ambiguous_restore,
    list_restore_candidates,
    parse_backup_name,
)
from runtime.volumes.gateway import LIST_STORED_BACKUPS, RESTORE_DUMP
from runtime.volumes.results import LoadedDump


def is_dump(spec: BackupSpec, backup: str | None) -> bool:
    """Return whether `backup` is a logical dump. None stands for the schedule's newest backup."""
    if backup is None:
        return spec.dump is not None
    name = parse_backup_name(backup)
    return name is not None and bool(name.dump)


async def choose_newest_backup(call: Call, spec: BackupSpec, node_id: str) -> str:
    """Return the name of the newest backup of the kind that the schedule currently creates.

    Raises Conflict if there is none or the user must choose one explicitly, and VolumeError.
    """
    listed = await call.deps.nodes.call(node_id, LIST_STORED_BACKUPS, spec.name)
    stored = select_readable_backups(call, spec, listed)
    source = call.state.volumes.get(spec.volume)
    candidates = list_restore_candidates(
        stored, "" if spec.dump is None else spec.dump.kind, "" if source is None else source.restored_line
    )
    if not candidates:
        kind = " of its current kind" if stored else ""
        raise Conflict(f"schedule {strip_namespace(spec.name)!r} has no backup{kind} that node {node_id} can read")
    schedule = call.state.backup_schedules.get(spec.name)
    last = None if schedule is None or not isinstance(spec.target, DirectoryTarget) else schedule.last_good
    if last is not None and last.node_id != node_id and all(each.name != last.stored for each in stored):
        # The volume has moved, and this node's directory has only the backups from when the volume was last here.
        raise Conflict(
            f"name the backup to restore: the newest, {last.stored}, is in the directory of node {last.node_id}."
            f" The newest one that node {node_id} can read is {candidates[0].name}"
        )
    if doubt := explain_ambiguous_restore(candidates):
        raise Conflict(f"name the backup to restore: {doubt}")
    return candidates[0].name


def require_dump_loader_app(call: Call, spec: BackupSpec, volume: Volume, node_id: str, backup: str | None) -> str:
    """Return the app that will load the dump into `volume`.

    The app must mount the volume, and the volume must be on `node_id`. Raises ApiError if these conditions are not met,
    or if the user lacks permission.
    """
    if (name := parse_backup_name(backup or "")) is not None:
        spec = add_dump_loader(call.state, spec, name.dump)
    if spec.dump is None:
        raise Conflict(
            f"{backup} is a dump: give schedule {strip_namespace(spec.name)!r} the commands that load it first"
        )
    authorise_backup_schedule_dump(call.state, call.identity, spec)
    apps = list(map_apps_mounting_volume(call.state, volume.name))
    app = apps[0] if len(apps) == 1 and volume.name != spec.volume else spec.dump.app
    if app is None or app not in apps:
        raise Conflict(
            f"a dump is loaded by a running app, and no app {app!r} mounts volume {strip_namespace(volume.name)!r}"
        )
    authorise_dump_commands(call.state, call.identity, volume.name, app)
    if node_id != volume.node_id:
        archive = warn_of_unused_sources(call.state, volume)
        raise Conflict(
            f"a dump is loaded by a running app: start {app!r} first. If the volume's data is lost, give it an empty"
            " one with"
            f" `hivemind volume reset {strip_namespace(volume.name)} -n {volume.namespace}`{archive and f'. {archive}'}"
        )
    return app


async def restore_dump(
    call: Call, spec: BackupSpec, volume: Volume, app: str, backup: str, require_undo: bool
) -> LoadedDump:
    """Load a dump by running the load command in `app`, which comes from `require_dump_loader_app`.

    Raises VolumeError.
    """
    request = RestoreDumpRequest(
        schedule=spec.name, backup=backup, volume=volume.name, app=app, require_undo=require_undo
    )
    return await call.deps.nodes.call(str(volume.node_id), RESTORE_DUMP, request)
