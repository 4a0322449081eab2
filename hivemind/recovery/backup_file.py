"""Read a backup file of a cluster's state. Also works on macOS and Windows. All functions block."""

from pathlib import Path
from typing import Any

from consensus.encoding.timestamp import format_utc
from consensus.raft import StorageDamaged, StorageError
from consensus.raft.snapshot import Snapshot, read_snapshot
from consensus.replica import snapshot

BACKUP_ERRORS = (StorageError, OSError, ValueError)
"""The exception types that indicate a problem with a backup, or with a stopped node's files."""


def summarize_backup(file: Path) -> dict[str, Any]:
    """Read and verify a backup file, and return a summary for display. Raises ValueError or OSError."""
    backup, image = read_backup(file)
    state = image.state
    return {
        "cluster": "" if state.cluster is None else state.cluster.id,
        "date": format_utc(find_backup_time_s(image)),
        "index": backup.header.index,
        "term": backup.header.term,
        "voters": ", ".join(backup.header.voters),
        "bytes": len(backup.state),
        "nodes": len(state.nodes),
        "apps": len(state.apps),
        "tasks": len(state.tasks),
        "volumes": len(state.volumes),
        "users": len(state.users),
    }


def find_backup_time_s(image: snapshot.StateSnapshot) -> float:
    """Return the Unix time of the last change in a backup.

    This serves as the backup's date, because the file stores no other time and copying it may change its mtime.
    """
    cluster = image.state.cluster
    founded_s = 0.0 if cluster is None else cluster.created_at_s
    return max((session.last_used_s for session in image.sessions), default=founded_s)


def read_backup(file: Path) -> tuple[Snapshot, snapshot.StateSnapshot]:
    """Read and verify a whole backup file. Raises ValueError or OSError."""
    try:
        backup = read_snapshot(file)
        return backup, snapshot.decode(backup.state)
    except StorageDamaged as error:
        raise ValueError(f"{file}: {error.what}: this is not a backup, or a damaged one") from error
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
