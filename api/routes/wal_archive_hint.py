"""Warns if a database's WAL archive is newer than the dump or base backup being restored."""

import structlog
import trio

from api.dispatch.call import Call
from api.dispatch.stored_backups import select_readable_ranges
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupSpec
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.recovery_options import find_best_recovery_option, format_wal_restore_command
from consensus.queries.backups.wal_archives import list_readable_wal_archives
from consensus.queries.volumes.databases import list_volume_databases
from consensus.store.state import State
from runtime.databases.peer_calls import RANGES
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

_LISTING_TIMEOUT_S = 20.0
"""Timeout for listing the archive. The list is optional, so slow storage must not hold up the restore."""


async def describe_newer_wal_archive(call: Call, volume: Volume, spec: BackupSpec, backup: str, node_id: str) -> str:
    """Return a hint if node `node_id` finds archived commits that are newer than `backup`, or else "".

    Call this before the restore, because afterwards the archive also contains the restored data.
    """
    state, name = call.state, parse_backup_name(backup)
    database = next(iter(list_volume_databases(state, volume.name)), None)
    if name is None or spec.volume != volume.name or database is None or database.data is None:
        return ""
    if not list_readable_wal_archives(state, database.data):
        return ""
    found = None
    with trio.move_on_after(_LISTING_TIMEOUT_S):
        try:
            found = await call.deps.nodes.call(node_id, RANGES, database.app)
        except VolumeError as error:
            log.info("archive_not_listed", database=database.app, reason=str(error))
    ranges = select_readable_ranges(call, volume.namespace, found.ranges if found else ())
    later = [each for each in ranges if each.last_s > name.began_s]
    meant = [each for each in later if each.is_latest] or [each for each in later if each.line == name.line]
    if not meant:
        return _describe_unlisted_archive(state, volume, database.app) if found is None or found.problems else ""
    best = max(meant, key=lambda each: each.last_s)
    until = f"{format_utc(best.last_s)[:19]}Z"
    command = format_wal_restore_command(database.app, volume.namespace, to=until, history=best.history)
    return (
        f"The WAL archive of database {strip_namespace(database.app)} reaches further, to {until}:"
        f" `{command}` restores that."
    )


def _describe_unlisted_archive(state: State, volume: Volume, app: str) -> str:
    best = find_best_recovery_option(state, volume, without_node=False)
    if best is None or best.kind != "archive":
        return ""
    return (
        f"Database {strip_namespace(app)} has a WAL archive, which lacks only {best.data_loss_description}:"
        f" `{format_wal_restore_command(app, volume.namespace)}` restores it."
    )
