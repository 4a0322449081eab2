"""Warn about PostgreSQL objects that a point-in-time restore does not bring back.

These are replication slots, subscriptions' progress and the contents of unlogged tables. The live server is queried to
find out which of them exist.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import msgspec
import structlog
import trio
from msgspec import Struct

from runtime.databases.config_files import PREFIX
from runtime.databases.psql_session import QueryFailed, Session, SessionLost, describe_first_error

log = structlog.get_logger()

QUERY = f"""SELECT json_build_object(
    'slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_name !~ '^{PREFIX}' ORDER BY 1),
    'subscriptions', ARRAY(SELECT subname FROM pg_subscription ORDER BY 1),
    'unlogged', ARRAY(SELECT datname FROM pg_database WHERE EXISTS (
        SELECT FROM pg_ls_dir('base/' || oid, true, false) AS file WHERE file ~ '_init$') ORDER BY 1))"""
_RESPONSE_TIMEOUT_S = 10.0
_MAX_LISTED = 10
_UNKNOWN = "if the database has replication slots, they are dropped, and its subscriptions skip the later changes"


class AffectedObjects(Struct, frozen=True):
    """The names of a server's slots and subscriptions, and of its databases that have unlogged tables."""

    slots: list[str]
    subscriptions: list[str]
    unlogged: list[str]


def describe_restore_losses(found: AffectedObjects, *, replaces: bool) -> list[str]:
    """Return the warnings for a restore. Has no side effects.

    A restore that does not replace the live database leaves its slots and subscriptions unaffected.
    """
    warnings = []
    if replaces and found.slots:
        warnings.append(
            f"replication slots are dropped: {_format_name_list(found.slots)}. Their consumers have rows"
            " that the restore removes:"
            " create the slots again, and have the consumers copy all data again"
        )
    if replaces and found.subscriptions:
        warnings.append(
            "subscriptions do not get the changes since the restored time again:"
            f" {_format_name_list(found.subscriptions)}."
            " Drop each one, truncate its tables, and create it again"
        )
    if found.unlogged:
        warnings.append(f"unlogged tables are restored empty, in these databases: {_format_name_list(found.unlogged)}")
    return warnings


def _format_name_list(names: list[str]) -> str:
    listed = ", ".join(repr(name[:63]) for name in names[:_MAX_LISTED])
    return listed if len(names) <= _MAX_LISTED else f"{listed} and {len(names) - _MAX_LISTED} more"


async def list_losses(
    connect: Callable[[], AbstractAsyncContextManager[Session]] | None, *, replaces: bool
) -> list[str]:
    """Query the live server and return the warnings for a restore.

    `connect` is None if no server is running. The query has a short timeout, so a broken server cannot hold up a
    restore.
    """
    found = None
    if connect is not None:
        try:
            with trio.move_on_after(_RESPONSE_TIMEOUT_S):
                async with connect() as session:
                    found = msgspec.json.decode(await session.ask(QUERY), type=AffectedObjects)
        except* (SessionLost, QueryFailed, msgspec.MsgspecError) as errors:
            log.info("restore_losses_not_listed", reason=describe_first_error(errors))
    if found is None:
        return [_UNKNOWN] if replaces else []
    return describe_restore_losses(found, replaces=replaces)
