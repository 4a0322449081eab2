"""Warns if a backup schedule's target holds backups that the schedule did not make, such as a lost cluster's."""

import trio

from api.dispatch.call import Call
from api.dispatch.stored_backups import select_readable_backups
from api.http.errors import ApiError
from api.routes.volume_data import choose_restore_node
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupSchedule, compute_schedule_hash
from consensus.model.namespace import strip_namespace
from consensus.queries.backups.database_dumps import map_apps_mounting_volume
from consensus.queries.backups.recovery_options import format_wal_restore_command
from runtime.volumes.backups.naming_and_retention import (
    BackupName,
    list_restore_candidates,
    parse_backup_name,
)
from runtime.volumes.gateway import LIST_STORED_BACKUPS
from runtime.volumes.results import VolumeError

LISTING_TIMEOUT_S = 5.0


async def warn_about_earlier_backups(
    call: Call, schedule: BackupSchedule, *, unless_like: BackupName | None = None
) -> str:
    """Return a warning if the schedule's target holds backups from another cluster or schedule, or else "".

    The warning includes the command that restores the latest such backup. If the backup `unless_like` is given, backups
    from the same history of the data are ignored.
    """
    state, spec = call.deps.replica.state, schedule.spec
    volume, stored, failure = state.volumes[spec.volume], None, f"no response within {LISTING_TIMEOUT_S:g} s"
    with trio.move_on_after(LISTING_TIMEOUT_S):
        try:
            stored = await call.deps.nodes.call(choose_restore_node(call, volume, None), LIST_STORED_BACKUPS, spec.name)
        except (ApiError, VolumeError) as error:
            failure = str(error)
    if stored is None:
        return f"the target of schedule {strip_namespace(spec.name)} was not checked for earlier backups: {failure}"
    own = "" if state.cluster is None else compute_schedule_hash(state.cluster.id, schedule)
    names = {
        each.name: name
        for each in select_readable_backups(call, spec, stored)
        if (name := parse_backup_name(each.name)) is not None
        and name.owner != own
        and (unless_like is None or name.line != unless_like.line)
    }
    others = [each for each in stored if each.name in names]
    if not others:
        return ""
    last = names[(list_restore_candidates(others, "" if spec.dump is None else spec.dump.kind) or others[:1])[-1].name]
    database = next(
        (name for name, app in map_apps_mounting_volume(state, volume.name).items() if app.spec.database), None
    )
    archive = ""
    if database is not None and spec.dump is None:
        archive = (
            f" `{format_wal_restore_command(database, volume.namespace)}` restores their WAL archive. Only without one,"
        )
    return (
        f"the target has {'a backup' if len(others) == 1 else f'{len(others)} backups'} of volume"
        f" {strip_namespace(volume.name)}"
        f" from another cluster or an earlier schedule;{archive}"
        f" `hivemind volume backup-schedule restore {strip_namespace(spec.name)} {last.text} -n"
        f" {volume.namespace}` restores the"
        f" one from {format_utc(last.began_s)[:16].replace('T', ' ')} UTC"
    )
