"""Verifies a restored database by dumping it, which reads every row."""

from msgspec import Struct

from runtime.peers.rpc import Service
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.gateway import VOLUME_ERRORS
from runtime.volumes.results import DumpFailed


class DatabaseCheckRequest(Struct, frozen=True):
    volume: str
    app: str
    preset: str


CHECK_DATABASE = Service("restore.check_database", DatabaseCheckRequest, str, 6 * 3600.0, VOLUME_ERRORS)


async def check_database(dumps: DumpCommandRunner, check: DatabaseCheckRequest) -> str:
    """Dump the database, and return a description of any damage, or "" if there is none.

    Raises DumpFailed if nothing can be read at all, for example because the login fails.
    """
    task, stderr = await dumps.find_replica(check.volume, check.app), StderrTail()
    try:
        await dumps.run_preset_function(check.preset, "prepare", task, stderr)
    except DumpFailed as error:
        raise DumpFailed(stderr.append_to_error(str(error))) from error
    try:
        await dumps.run_preset_function(check.preset, "dump >/dev/null", task, stderr)
    except DumpFailed as error:
        return stderr.append_to_error(str(error))
    return ""
