"""Classifies the cluster state's timestamps by purpose, so that times set by a too-fast clock can be corrected.

The `RewindTimes` and `RewindWaits` commands are applied according to this classification. They must have the same
effect on all nodes, so a released classification may change only with a new feature level.
"""

import enum
import typing
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any

import msgspec
from msgspec import Struct

from consensus.store.state import State
from consensus.store.tables import TABLES


class TimestampPurpose(enum.Enum):
    """The purpose of a timestamp field.

    `consensus.apply.clock_correction` explains how the first five are corrected.
    """

    EVENT = enum.auto()
    """When something happened. It orders rows, or starts their retention."""
    WAIT = enum.auto()
    """When a timeout, a grace period or a backoff began."""
    DEADLINE = enum.auto()
    """When a lockout, a backoff or a grace period ends."""
    EXPIRY = enum.auto()
    """When a credential expires. The time was computed from the credential's `created_at_s`."""
    SCHEDULE = enum.auto()
    """The time up to which a schedule has been processed."""
    IDENTITY = enum.auto()
    """A time that also appears on disks, or in names, commands or signatures. It is never corrected."""
    RECORD = enum.auto()
    """A time that describes something external, such as a backup or a certificate. It is never corrected."""
    DURATION = enum.auto()
    """Not a timestamp."""


_FIELDS: Mapping[TimestampPurpose, str] = {
    TimestampPurpose.EVENT: """
        created_at_s updated_at_s started_at_s ended_at_s finished_at_s at_s
        acknowledged_at_s begun_at_s checked_at_s closed_at_s completed_at_s first_served_at_s joined_at_s kept_at_s
        last_used_s logged_in_at_s passed_at_s pushed_at_s read_at_s replaced_at_s requested_at_s scanned_at_s
        seen_at_s set_at_s stopped_at_s stored_at_s swapped_at_s OnceRecord.time_s StoredResponse.time_s
        ExportMark.begin_s
    """,
    TimestampPurpose.WAIT: """
        since_s began_at_s failed_at_s free_at_s phase_since_s serving_since_s status_since_s step_at_s
        token_key_since_s Autoscaled.at_s FailedOrder.at_s Setback.at_s
    """,
    TimestampPurpose.DEADLINE: "locked_until_s previous_token_key_until_s retry_at_s Joining.until_s Standby.until_s",
    TimestampPurpose.EXPIRY: "ApiKey.expires_at_s JoinToken.expires_at_s",
    TimestampPurpose.SCHEDULE: "scheduled_until_s verified_until_s",
    TimestampPurpose.IDENTITY: """
        BackupPolicy.created_at_s BackupSchedule.created_at_s Cluster.created_at_s Pipeline.created_at_s
        Restore.created_at_s StackDeploy.created_at_s User.created_at_s Volume.created_at_s PointResult.postdated_s
        Handover.since_s
    """,
    TimestampPurpose.RECORD: """
        AuditRecord.time_s BackupResult.started_at_s BackupResult.ended_at_s BackupRun.started_at_s
        CopySize.changed_at_s DataKey.created_at_s ImageScan.data_updated_at_s IssuedCertificate.not_after_s
        IssuedCertificate.not_before_s PointResult.started_at_s PointResult.ended_at_s PointRun.started_at_s
        Promotion.data_at_s PullRequest.changed_at_s RemovedNode.removed_at_s RestoreSource.at_s
        RevokedToken.expires_at_s Run.scheduled_at_s TaskStatus.started_at_s TaskStatus.finished_at_s
        VolumeRestore.until_s
    """,
    TimestampPurpose.DURATION: "lag_s long_lease_s max_loss_s most_lost_s retry_delay_s sync_interval_s timeout_s",
}
_LEVEL_9_FIELDS = {"NamespaceOwnership.tenant_created_at_s": TimestampPurpose.RECORD}
USES: Mapping[str, TimestampPurpose] = {
    name: use for use, names in _FIELDS.items() for name in names.split()
} | _LEVEL_9_FIELDS
"""The purpose of each field, keyed by ``Struct.field``, or by ``field`` as the default for all structs."""
_CORRECTED = (TimestampPurpose.EVENT, TimestampPurpose.WAIT, TimestampPurpose.DEADLINE, TimestampPurpose.EXPIRY)

Change = Callable[[Any, TimestampPurpose, float], float]
"""A correction function. Takes a struct and one field's purpose and value, and returns the new value."""


def find_timestamp_purpose(kind: type[Struct], field: str) -> TimestampPurpose | None:
    return USES.get(f"{kind.__name__}.{field}") or USES.get(field)


def list_rows_with_timestamps(state: State) -> Iterator[tuple[str, Struct]]:
    """Yield the rows that may have timestamps to correct, each with its table."""
    if state.cluster is not None:
        yield "cluster", state.cluster
    for table in TABLES.values():
        # Inspecting a row type is slow the first time, and most tables are empty, so check the rows first.
        if (rows := getattr(state, table.name)) and _list_timestamp_fields(table.row):
            yield from ((table.name, row) for row in rows.values())


def map_timestamps(value: Any, change: Change) -> Any:
    """Recursively apply `change` to the correctable timestamps in `value`. Return `value` itself if none change."""
    if isinstance(value, Struct):
        changes = {}
        for name, use in _list_timestamp_fields(type(value)):
            if (old := getattr(value, name)) is None:
                continue
            new = map_timestamps(old, change) if use is None else change(value, use, old)
            if new is not old:
                changes[name] = new
        return msgspec.structs.replace(value, **changes) if changes else value
    if isinstance(value, dict):
        values = list(value.values())
        changed = map_timestamps(values, change)
        return value if changed is values else dict(zip(value, changed, strict=True))
    if isinstance(value, list | tuple):
        items = [map_timestamps(each, change) for each in value]
        return value if all(new is old for new, old in zip(items, value, strict=True)) else type(value)(items)
    return value


@cache
def _list_timestamp_fields(kind: type[Struct]) -> list[tuple[str, TimestampPurpose | None]]:
    """Return the fields of a struct to visit when correcting timestamps, as (name, purpose) pairs.

    The purpose is None for a field that is no timestamp itself, but may contain nested timestamps.
    """
    found: list[tuple[str, TimestampPurpose | None]] = []
    for field in msgspec.structs.fields(kind):
        if (use := find_timestamp_purpose(kind, field.name)) in _CORRECTED:
            found.append((field.name, use))
        elif _has_correctable_timestamps(field.type, {kind}):
            found.append((field.name, None))
    return found


def _has_correctable_timestamps(hint: Any, seen: set[type]) -> bool:
    if not (isinstance(hint, type) and issubclass(hint, Struct)):
        return any(_has_correctable_timestamps(each, seen) for each in typing.get_args(hint))
    if hint in seen:
        return False
    seen.add(hint)
    fields = msgspec.structs.fields(hint)
    return any(
        find_timestamp_purpose(hint, each.name) in _CORRECTED or _has_correctable_timestamps(each.type, seen)
        for each in fields
    )
