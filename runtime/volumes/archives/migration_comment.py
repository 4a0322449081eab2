"""Encodes a volume's migration records (`consensus.model.migration_record`) as text that travels with a backup.

An archive has the text as the pax comment of its first member, which other tar readers ignore. A global header would
work too, but it disables the fast path of `tar_reader` for every member, also in older versions.
"""

import math

import msgspec
import structlog

from consensus.model.migration_record import MAX_VERSIONS, MigrationRecords

log = structlog.get_logger()

PREFIX = "hivemind-migrations: "
MAX_COMMENT_BYTES = 256 << 10
"""Enough for about 20 full records. Readers reject a whole archive if one of its headers exceeds 1 MiB."""
_MAX_NAME_LENGTH = 253


def encode_records(records: MigrationRecords) -> str:
    """Return the comment for `records`, or "" if there are none or they exceed the limit."""
    encoded = PREFIX.encode() + msgspec.json.encode(records)
    if len(encoded) > MAX_COMMENT_BYTES:
        log.warning("migration_records_not_saved", reason=f"they have more than {MAX_COMMENT_BYTES} bytes")
        return ""
    return encoded.decode() if records else ""


def decode_records(comment: str) -> MigrationRecords:
    """Return the records in an untrusted comment. Invalid ones are logged and dropped, so that the data is restored."""
    if not comment.startswith(PREFIX):
        return ()
    try:
        return _parse(comment.encode())
    except (ValueError, RecursionError, msgspec.DecodeError) as error:
        log.warning("migration_records_not_restored", reason=str(error)[:200])
        return ()


def _parse(comment: bytes) -> MigrationRecords:
    if len(comment) > MAX_COMMENT_BYTES:
        raise ValueError(f"expected at most {MAX_COMMENT_BYTES} bytes")
    records = msgspec.json.decode(comment[len(PREFIX) :], type=MigrationRecords)
    for record in records:
        digests = (digest for each in record.versions for digest in msgspec.structs.astuple(each.version))
        if any(len(each) > _MAX_NAME_LENGTH for each in (record.migration, record.database, *digests)):
            raise ValueError(f"expected names of at most {_MAX_NAME_LENGTH} characters")
        if len(record.versions) > MAX_VERSIONS or not all(0 <= each.at_s < math.inf for each in record.versions):
            raise ValueError(f"expected at most {MAX_VERSIONS} versions, each with a Unix time")
    return records
