"""Passes the backups and WAL that nodes list through a request's ownership filter."""

from collections.abc import Iterable

from api.dispatch.call import Call
from api.http.errors import NotFound
from consensus.model.backup import BackupSpec
from consensus.model.namespace import strip_namespace
from consensus.model.namespace_ownership import Provenance
from runtime.databases.peer_calls import TimeRange
from runtime.stores.store import StoredBackup
from runtime.volumes.backups.naming_and_retention import parse_backup_name


def select_readable_backups(call: Call, spec: BackupSpec, stored: Iterable[StoredBackup]) -> list[StoredBackup]:
    return [each for each in stored if _may_read_backup(call, spec, each.name)]


def require_readable_backup(call: Call, spec: BackupSpec, backup: str) -> None:
    """Raise NotFound if a backup in the schedule's target belongs to an earlier owner of the namespace."""
    if not _may_read_backup(call, spec, backup):
        raise NotFound(f"schedule {strip_namespace(spec.name)!r} has no backup {backup[:200]!r}")


def _may_read_backup(call: Call, spec: BackupSpec, backup: str) -> bool:
    name, volume = parse_backup_name(backup), call.state.volumes.get(spec.volume)
    return name is None or volume is None or call.may_read(volume.namespace, Provenance(schedule=name.owner))


def select_readable_ranges(call: Call, namespace: str, ranges: Iterable[TimeRange]) -> list[TimeRange]:
    """Return the ranges that the request may restore. Those from a node of an earlier version go by their time."""
    start_s = call.ownership_filter.find_history_start(call.state, namespace).at_s
    return [
        each
        for each in ranges
        if (each.first_s >= start_s if each.provenance is None else call.may_read(namespace, each.provenance))
    ]
