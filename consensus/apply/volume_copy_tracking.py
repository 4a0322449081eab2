"""Tracks the physical copies of each volume's data on the nodes, and raises alerts about them.

A *live* copy is the volume's current data on a node. A *kept* copy is former data that is retained, for example for an
undo. A *discarded* copy may be deleted by its node. A copy's *line* is the id of its data's history, which changes when
the data is replaced.

Nodes delete only discarded copies. A copy is discarded in three cases only: a user deletes the volume or the kept copy,
the volume has moved, or a retention limit expires. Retention limits apply to automatic snapshots, to undo copies, and
to copies left behind by a failover if all their data had been replicated. `discard_staged_copy` removes only the
downloads of unfinished restores.
"""

from typing import Literal

from msgspec.structs import replace

from consensus.apply import alert, volume_backup
from consensus.apply.draft import Draft
from consensus.apply.migration_records import set_volume_records
from consensus.apply.retained_rows import retain_copy_of_earlier_owner
from consensus.commands import (
    DeleteKeptCopy,
    ExpireKeptCopy,
    KeepForUndo,
    RenewCopy,
    ReportComparisons,
    ReportCopies,
    ReportReversion,
)
from consensus.log.feature_levels import OPERATIONS, SAFE_RESTARTS
from consensus.model.alert import AlertKind, Severity
from consensus.model.event import EventType
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.volume import Volume
from consensus.model.volume_copies import (
    CopyName,
    DiscardedCopy,
    DumpLoad,
    FailoverBaseline,
    FoundCopy,
    KeptCopy,
    KeptReason,
    LiveCopy,
    Undo,
    copy_id,
    is_pooled,
    live_copy_id,
    make_legacy_engine_name,
    make_unique_engine_name,
)
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.backups.lost_data import describe_missing_data
from consensus.queries.backups.undo_copies import may_delete_undo_copy
from consensus.queries.operations.operation_conflicts import find_data_replace_conflict
from consensus.queries.volumes.copy_records import (
    describe_kept_copy,
    find_live_copy,
    is_member,
    is_node_lost_or_removed,
    list_kept_copies,
    list_live_copies,
    tracks_volume_copies,
)
from consensus.queries.volumes.data_transfers import find_pending_transfer
from consensus.queries.volumes.failover_losses import (
    describe_losses,
    list_copies_with_unreplicated_writes,
    make_failover_alert_subject,
)
from consensus.queries.volumes.volume_groups import belongs_in_pool, can_have_pool
from consensus.store import secondary_indexes

# -- live copies


def authorize_empty_copy(draft: Draft, volume: str, node_id: str) -> None:
    """Authorise the node to create an empty copy of the volume, once."""
    if tracks_volume_copies(draft.state):
        line = draft.generate_id()
        pooled = can_have_pool(draft.state, node_id) and belongs_in_pool(draft.state, volume)
        engine_name = make_unique_engine_name(_cluster_id(draft), node_id, volume, line, pooled=pooled)
        _store_live_copy(draft, volume, node_id, engine_name, line, "new")
        if (row := draft.state.volumes.get(volume)) is not None and row.node_id == node_id:
            set_volume_records(draft, volume, ())


def assign_uncreated_copy_to_pool(draft: Draft, volume: str, node_id: str) -> None:
    """Reassign a copy that has not been created yet to the storage pool, if it now belongs there."""
    state = draft.state
    copy = find_live_copy(state, volume, node_id)
    if state.feature_level < SAFE_RESTARTS or copy is None or copy.status != "new" or is_pooled(copy.engine_name):
        return
    # An adoption or a data transfer refers to the copy by its lineage, so that copy must not be replaced.
    is_tied = volume in state.volume_adoptions or find_pending_transfer(state, volume) is not None
    if not is_tied and can_have_pool(state, node_id) and belongs_in_pool(state, volume):
        authorize_empty_copy(draft, volume, node_id)


def record_live_copy(
    draft: Draft, volume: str, node_id: str, engine_name: str, *, line: str, load: DumpLoad | None = None
) -> None:
    """Record that an existing copy is the volume's data on the node."""
    _delete_non_live_record(draft, copy_id(engine_name))
    _store_live_copy(draft, volume, node_id, engine_name, line, "present", load)


def record_legacy_copy_missing(draft: Draft, volume: str, node_id: str) -> None:
    """Record that the volume's legacy data is missing on the node.

    Legacy data dates from before feature level 4, when copies were not tracked.
    """
    _store_live_copy(
        draft, volume, node_id, make_legacy_engine_name(_cluster_id(draft), node_id, volume), "", "missing"
    )


def detach_copy_and_mark_missing(draft: Draft, copy: LiveCopy) -> None:
    """Detach a live copy from its engine volume, and mark it as missing."""
    _store_live_copy(draft, copy.volume, copy.node_id, "", copy.line, "missing")


def retain_live_copy_as_former_data(
    draft: Draft,
    volume: Volume,
    node_id: str,
    reason: KeptReason,
    undo: Undo | None = None,
    *,
    base: FailoverBaseline | None = None,
) -> None:
    """Turn the volume's live copy on the node, if there is one, into a kept copy."""
    copy = find_live_copy(draft.state, volume.name, node_id)
    if copy is None:
        return
    delete_live_copy_record(draft, copy)
    # A new or missing copy gets no record. If it turns up, its node reports it like any unknown copy.
    if copy.status == "present" and copy_id(copy.engine_name) not in draft.state.kept_copies:
        found = FoundCopy(volume=volume.name, namespace=volume.namespace, engine_name=copy.engine_name, reason=reason)
        if undo is not None and is_node_lost_or_removed(draft.state, node_id):
            undo = replace(undo, expires=False)
        _create_kept_copy(draft, node_id, found, undo, base, migrations=volume.migrations)


def discard(draft: Draft, volume: Volume, copy: LiveCopy, *, moved: bool = False) -> None:
    """Discard a live copy, allowing its node to delete the data."""
    delete_live_copy_record(draft, copy)
    draft.put(
        DiscardedCopy(
            id=copy_id(copy.engine_name),
            volume=volume.name,
            namespace=volume.namespace,
            node_id=copy.node_id,
            engine_name=copy.engine_name,
            moved=moved,
        )
    )


def discard_staged_copy(draft: Draft, volume: str, namespace: str, node_id: str, engine_name: str) -> None:
    """Allow a node to delete a copy that it filled for a restore, and that no replica has ever mounted."""
    if is_member(draft.state, node_id):
        _delete_non_live_record(draft, key := copy_id(engine_name))
        draft.put(DiscardedCopy(id=key, volume=volume, namespace=namespace, node_id=node_id, engine_name=engine_name))


def discard_volume_data(draft: Draft, volume: Volume) -> None:
    """Discard the data of a volume that a user deletes.

    Missing data, and data on unreachable nodes, is kept instead: users delete such a volume to get its app running
    again, not to lose the data.
    """
    for kept in list_kept_copies(draft.state, volume):
        if may_delete_undo_copy(draft.state, kept):
            _discard_kept_copy(draft, kept)
        elif kept.undo is not None:
            # Detach it from undo: a later volume of this name has different data, which this copy must never replace.
            draft.put(replace(kept, undo=None, found=False))
    resolve_restore_failed_alert(draft, volume.name)
    for copy in list_live_copies(draft.state, volume.name):
        if copy.status == "missing" or is_node_lost_or_removed(draft.state, copy.node_id):
            retain_live_copy_as_former_data(draft, volume, copy.node_id, "deleted")
        else:
            discard(draft, volume, copy)


def start_new_lineage(draft: Draft, command: RenewCopy) -> AnyOutcome:
    copy = find_live_copy(draft.state, command.volume, command.node_id)
    if copy is None or copy.engine_name != command.engine_name:
        return conflict(f"volume {command.volume!r} has got other data meanwhile")
    if command.load is not None and (
        claim := find_data_replace_conflict(draft.state, OperationStep.VOLUME_RESTORE, copy.volume)
    ):
        return conflict(claim.explain_refusal())
    if command.load is not None and draft.state.feature_level >= OPERATIONS and not is_pooled(copy.engine_name):
        volume_backup.fail_running_file_backups(
            draft, copy.volume, f"the restore of dump {command.load.backup} has interrupted it"
        )
    draft.put(replace(copy, line=draft.generate_id(), load=command.load or copy.load))
    return Done()


def report_reversion(draft: Draft, command: ReportReversion) -> AnyOutcome:
    node_id = command.node_id
    if not is_member(draft.state, node_id):
        return not_found("node", node_id)
    copies = [copy for _, copy in sorted(draft.state.live_copies.items()) if copy.node_id == node_id]
    for copy in copies:
        draft.put(replace(copy, line=draft.generate_id()))
    for _, group in sorted(draft.state.volume_groups.items()):
        # The recorded lag and freshness of the node's mirrors do not hold for its reverted data.
        bounds = {each: lag_s for each, lag_s in group.lag_bounds.items() if each != node_id}
        mirrors = tuple(replace(each, current=False) if each.node_id == node_id else each for each in group.mirrors)
        if node_id in group.mirror_ids:
            draft.put_volume_group(replace(group, lag_bounds=bounds, mirrors=mirrors))
    message = f"node {node_id} went back to an earlier state, as when its disk is put back: {command.evidence}"
    if names := [copy.volume for copy in copies if copy.status == "present"]:
        message += (
            f". Its volumes ({', '.join(names[:5])}{', …' * (len(names) > 5)}) may lack their last writes; their last"
            " backups from before are kept, and `hivemind volume kept ls` lists the newer data of their copies"
        )
    message += f". `hivemind alert ack {AlertKind.DISK_REVERTED.get_lifecycle_id(node_id)}` ends this alert"
    severity = Severity.CRITICAL if names else Severity.WARNING
    alert.raise_alert_of_kind(draft, AlertKind.DISK_REVERTED, node_id, severity, f"node/{node_id}", message)
    return Done()


def forget_cluster(draft: Draft, former_id: str) -> None:
    """Reset the copy records after a cluster restore, since the new nodes differ even if their names match.

    The backup may predate a volume restore or a move, and the old cluster may still be running. So no copy is used or
    deleted based on the backup's records: nodes report what they find as kept copies, and users choose.
    """
    state = draft.state
    if state.cluster is not None:
        draft.put_cluster(replace(state.cluster, earlier_ids=(*state.cluster.earlier_ids, former_id)))
    for key in sorted((*state.kept_copies, *state.discarded_copies)):
        _delete_non_live_record(draft, key)
    for _, copy in sorted(state.live_copies.items()):
        detach_copy_and_mark_missing(draft, copy)
    for name, volume in sorted(state.volumes.items()):
        if (
            volume.type == "local"
            and volume.node_id is not None
            and find_live_copy(state, name, volume.node_id) is None
        ):
            _store_live_copy(draft, name, volume.node_id, "", "", "missing")


def _store_live_copy(
    draft: Draft,
    volume: str,
    node_id: str,
    engine_name: str,
    line: str,
    status: Literal["new", "present", "missing"],
    load: DumpLoad | None = None,
) -> None:
    before = find_live_copy(draft.state, volume, node_id)
    key = live_copy_id(volume, node_id)
    draft.put(
        LiveCopy(id=key, volume=volume, node_id=node_id, engine_name=engine_name, line=line, status=status, load=load)
    )
    was_missing = before is not None and before.status == "missing"
    if status == "missing" and not was_missing:
        resources = [f"volume/{volume}", f"node/{node_id}"]
        draft.emit_event(EventType.VOLUME_DATA_MISSING, resources, volume=volume, node_id=node_id)
    if status == "missing" or was_missing:
        _update_volume_missing_alert(draft, volume)


def delete_live_copy_record(draft: Draft, copy: LiveCopy) -> None:
    """Delete the record of a live copy. If its node still finds the data, it reports it as a kept copy."""
    draft.delete(LiveCopy, copy.id)
    if copy.status == "missing":
        _update_volume_missing_alert(draft, copy.volume)


def _cluster_id(draft: Draft) -> str:
    return "" if draft.state.cluster is None else draft.state.cluster.id


# -- kept copies


def delete_kept(draft: Draft, command: DeleteKeptCopy) -> AnyOutcome:
    copy = draft.state.kept_copies.get(command.copy_id)
    if copy is None:
        return not_found("kept copy", command.copy_id)
    _discard_kept_copy(draft, copy)
    return Done()


def expire_kept_copy(draft: Draft, command: ExpireKeptCopy) -> AnyOutcome:
    copy = draft.state.kept_copies.get(command.copy_id)
    if copy is None or not may_delete_undo_copy(draft.state, copy):
        return conflict(f"kept copy {command.copy_id} is gone, or is needed again")
    _discard_kept_copy(draft, copy)
    return Done()


def keep_copy_for_undo(draft: Draft, command: KeepForUndo) -> AnyOutcome:
    state, key = draft.state, copy_id(command.engine_name)
    live, volume = find_live_copy(state, command.volume, command.node_id), state.volumes.get(command.volume)
    if volume is None or live is None or live.engine_name != command.source:
        return conflict(f"volume {command.volume!r} has got other data meanwhile")
    is_live = bool(state.find(secondary_indexes.LIVE_COPIES_BY_ENGINE_NAME, command.engine_name))
    if is_live or key in state.kept_copies or key in state.discarded_copies:
        return conflict(f"the copy of volume {command.volume!r} has a record already")
    found = FoundCopy(
        volume=volume.name, namespace=volume.namespace, engine_name=command.engine_name, reason="replaced"
    )
    order = Undo(cause=command.cause, index=draft.index, is_sync=command.is_sync, is_partial=command.is_partial)
    _create_kept_copy(draft, command.node_id, found, order, migrations=volume.migrations)
    return Done()


def prevent_kept_copy_expiry(draft: Draft, copy: KeptCopy) -> None:
    """Prevent a kept copy from expiring. The next report from its node raises an alert about the copy."""
    if copy.undo is not None:
        draft.put(replace(copy, undo=replace(copy.undo, expires=False), found=False))


def _discard_kept_copy(draft: Draft, copy: KeptCopy) -> None:
    emit_kept_copy_event(draft, EventType.KEPT_COPY_DELETED, copy)
    _delete_non_live_record(draft, copy.id)
    draft.put(
        DiscardedCopy(
            id=copy.id, volume=copy.volume, namespace=copy.namespace, node_id=copy.node_id, engine_name=copy.engine_name
        )
    )


def _create_kept_copy(
    draft: Draft,
    node_id: str,
    found: FoundCopy,
    undo: Undo | None = None,
    base: FailoverBaseline | None = None,
    *,
    migrations: MigrationRecords = (),
) -> KeptCopy:
    copy = KeptCopy(
        id=copy_id(found.engine_name),
        volume=found.volume,
        namespace=found.namespace,
        node_id=node_id,
        engine_name=found.engine_name,
        reason=found.reason,
        kept_at_s=draft.time_s,
        kept_index=draft.moment_index,
        # An expiring undo copy counts as found: the node had it a moment ago, and an undo must not wait for the node's
        # report.
        found=undo is not None and undo.expires,
        undo=undo,
        base=base,
        migrations=migrations,
    )
    draft.put(copy)
    emit_kept_copy_event(draft, EventType.KEPT_COPY_CREATED, copy)
    return copy


def _delete_non_live_record(draft: Draft, key: str) -> None:
    """Delete the record of a kept or discarded copy, if there is one."""
    if key in draft.state.discarded_copies:
        draft.delete(DiscardedCopy, key)
    copy = draft.state.kept_copies.get(key)
    if copy is not None:
        alert.resolve_alert_of_kind(draft, AlertKind.COPY_KEPT, key)
        draft.delete(KeptCopy, key)
        if copy.comparison is not None:
            _update_failover_alert(draft, copy.namespace)
        _update_volume_missing_alert(draft, copy.volume)


def emit_kept_copy_event(draft: Draft, event_type: EventType, copy: KeptCopy, **data: str) -> None:
    resources = [f"kept-copy/{copy.id}", f"volume/{copy.volume}", f"node/{copy.node_id}"]
    about = {"id": copy.id, "volume": strip_namespace(copy.volume), "node_id": copy.node_id, "reason": copy.reason}
    draft.emit_event(event_type, resources, **about, **data)


# -- reports


def apply_copy_report(draft: Draft, command: ReportCopies) -> AnyOutcome:
    """Apply a node's report of the copies that it has and lacks.

    Items that no longer match the records are ignored, because the report may predate a restore.
    """
    node_id = command.node_id
    if not is_member(draft.state, node_id):
        return not_found("node", node_id)
    for name in command.present:
        copy = find_live_copy(draft.state, name.volume, node_id)
        if copy is not None and copy.engine_name == name.engine_name:
            record_live_copy(draft, copy.volume, node_id, copy.engine_name, line=copy.line, load=copy.load)
    for name in command.absent:
        _record_absent_copy(draft, node_id, name)
    state = draft.state
    for found in command.found:
        copies = (
            state.live_copies[key]
            for key in state.find(secondary_indexes.LIVE_COPIES_BY_ENGINE_NAME, found.engine_name)
        )
        if not any(copy.status != "missing" and is_member(state, copy.node_id) for copy in copies):
            _record_found_copy(draft, node_id, found)
    return Done()


def _record_absent_copy(draft: Draft, node_id: str, name: CopyName) -> None:
    state, key = draft.state, copy_id(name.engine_name)
    live, kept = find_live_copy(state, name.volume, node_id), state.kept_copies.get(key)
    if live is not None and live.engine_name == name.engine_name and live.status == "present":
        _store_live_copy(draft, live.volume, node_id, live.engine_name, live.line, "missing", live.load)
    unused = kept or state.discarded_copies.get(key)
    if unused is not None and unused.node_id == node_id:
        if kept is not None:
            emit_kept_copy_event(draft, EventType.KEPT_COPY_LOST, kept)
        _delete_non_live_record(draft, key)


def _record_found_copy(draft: Draft, node_id: str, found: FoundCopy) -> None:
    state, key = draft.state, copy_id(found.engine_name)
    copy, order = state.kept_copies.get(key), state.discarded_copies.get(key)
    known = copy or order
    if known is not None and known.node_id != node_id and is_member(state, known.node_id):
        return  # The nodes share an engine, and the other node is responsible for the copy.
    if order is not None:
        if order.node_id == node_id and not order.moved:
            return  # A user has deleted the copy since the node's scan.
        draft.delete(DiscardedCopy, key)
    if copy is None:
        retain_copy_of_earlier_owner(draft, found)
    copy = replace(copy or _create_kept_copy(draft, node_id, found), node_id=node_id, found=True, size=found.size)
    draft.put(copy)
    if not copy.expires and copy.base is None:
        severity = Severity.CRITICAL if copy.reason == "newer" else Severity.WARNING
        alert.raise_alert_of_kind(
            draft, AlertKind.COPY_KEPT, key, severity, f"kept-copy/{key}", describe_kept_copy(state, copy)
        )
    _update_volume_missing_alert(draft, copy.volume)


def record_failover_comparisons(draft: Draft, command: ReportComparisons) -> AnyOutcome:
    namespaces = set()
    for key, comparison in sorted(command.comparisons.items()):
        copy = draft.state.kept_copies.get(key)
        if copy is None or copy.base is None or copy.node_id != command.node_id:
            continue
        if copy.comparison is None and comparison.may_have_unreplicated_changes:
            # An acknowledged alert about an earlier failover must not hide this one.
            alert.resolve_alert_of_kind(draft, AlertKind.COPY_KEPT, make_failover_alert_subject(copy.namespace))
        draft.put(replace(copy, comparison=comparison))
        namespaces.add(copy.namespace)
    for namespace in sorted(namespaces):
        _update_failover_alert(draft, namespace)
    return Done()


# -- alerts


def _update_failover_alert(draft: Draft, namespace: str) -> None:
    kind, subject = AlertKind.COPY_KEPT, make_failover_alert_subject(namespace)
    if not (copies := list_copies_with_unreplicated_writes(draft.state, namespace)):
        alert.resolve_alert_of_kind(draft, kind, subject)
        return
    resource = f"kept-copy/{copies[0].id}"
    alert.raise_alert_of_kind(draft, kind, subject, Severity.WARNING, resource, describe_losses(copies))
    # The resource decides who may see the alert, so it must be a copy that still exists.
    draft.put(replace(draft.state.alerts[kind.get_lifecycle_id(subject)], resource=resource))


def _update_volume_missing_alert(draft: Draft, name: str) -> None:
    volume = draft.state.volumes.get(name)
    missing = [copy.node_id for copy in list_live_copies(draft.state, name) if copy.status == "missing"]
    if volume is None or not missing:
        alert.resolve_alert_of_kind(draft, AlertKind.VOLUME_MISSING, name)
        return
    message = describe_missing_data(draft.state, volume, volume.node_id if volume.node_id in missing else missing[0])
    alert.raise_alert_of_kind(draft, AlertKind.VOLUME_MISSING, name, Severity.CRITICAL, f"volume/{name}", message)


def raise_restore_failed_alert(draft: Draft, volume: str, message: str) -> None:
    alert.raise_alert_of_kind(draft, AlertKind.RESTORE_FAILED, volume, Severity.CRITICAL, f"volume/{volume}", message)


def resolve_restore_failed_alert(draft: Draft, volume: str) -> None:
    alert.resolve_alert_of_kind(draft, AlertKind.RESTORE_FAILED, volume)
