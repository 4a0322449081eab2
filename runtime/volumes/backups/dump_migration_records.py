"""Stores the migration records of a scheduled dump, in a small object next to the dump.

A dump has no room for them: older versions reject any data before or after its compressed output. The object's name
is not a backup's name, so listings skip it. It is encrypted like its dump, and is written only once.
"""

from collections.abc import Collection, Iterable
from contextlib import aclosing

import structlog

from consensus.model.migration_record import MigrationRecords
from runtime.stores.store import BackupStore, ObjectMissing, StoreError
from runtime.volumes.archives.encryption import Key
from runtime.volumes.archives.migration_comment import MAX_COMMENT_BYTES, decode_records, encode_records
from runtime.volumes.backups.encrypted_chunks import read_stored, write_stored
from runtime.volumes.results import VolumeError
from runtime.volumes.thread_streams import iterate_in_thread

log = structlog.get_logger()

SUFFIX = ".migrations"


async def write_dump_records(store: BackupStore, dump: str, records: MigrationRecords, key: Key | None) -> str:
    """Store the records of the stored dump `dump`. Return a warning if that fails, since the dump is still usable."""
    if comment := encode_records(records):
        try:
            async with aclosing(iterate_in_thread(iter([comment.encode()]))) as pieces:
                await write_stored(store, dump + SUFFIX, pieces, key)
        except StoreError as error:
            return f"the record of its migrations was not stored: {error}"
    return ""


async def read_dump_records(store: BackupStore, dump: str, passphrase: bytes | None) -> MigrationRecords:
    """Return the records of a dump, or none if they are missing or unreadable."""
    comment = b""
    try:
        async with read_stored(store, dump + SUFFIX, passphrase) as pieces:
            async for piece in pieces:
                if len(comment := comment + piece) > MAX_COMMENT_BYTES:
                    break
    except ObjectMissing:
        return ()
    except (StoreError, VolumeError) as error:
        log.warning("migration_records_not_restored", backup=dump, reason=str(error))
        return ()
    return decode_records(comment.decode(errors="surrogateescape"))


def list_unused_dump_records(names: Iterable[str], kept: Collection[str]) -> list[str]:
    """Return the record objects among `names` whose dump is not in `kept`. An older version may have deleted it."""
    return [name for name in names if name.endswith(SUFFIX) and name.removesuffix(SUFFIX) not in kept]
