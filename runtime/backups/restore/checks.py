"""Verifies a restored database by dumping it, which reads every row."""

from __future__ import annotations

from msgspec import Struct

from runtime.peers.nodes import Service
from runtime.volumes.backups.dumps import DumpCommands, StderrTail
from runtime.volumes.gateway import VOLUME_ERRORS
from runtime.volumes.results import DumpFailed


class DatabaseCheck(Struct, frozen=True):
    volume: str
    app: str
    preset: str


CHECK_DATABASE = Service("restore.check_database", DatabaseCheck, str, 6 * 3600.0, VOLUME_ERRORS)


async def check_database(dumps: DumpCommands, check: DatabaseCheck) -> str:
    """Dump the database, and return a description of any damage, or "" if there is none.

    Raises DumpFailed if nothing can be read at all, for example because the login fails.
    """
    task, stderr = await dumps.find_replica(check.volume, check.app), StderrTail()
    try:
        await dumps.call_preset(check.preset, "prepare", task, stderr)
    except DumpFailed as error:
        raise DumpFailed(stderr.explain(str(error))) from error
    try:
        await dumps.call_preset(check.preset, "dump >/dev/null", task, stderr)
    except DumpFailed as error:
        return stderr.explain(str(error))
    return ""
