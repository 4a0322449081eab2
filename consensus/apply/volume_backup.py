"""Applies commands for volume backup schedules, and for the backups and verifications that they run.

A volume has at most one backup in progress.
"""

from msgspec.structs import replace

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.apply.retained_rows import remember_schedule
from consensus.commands import (
    BeginBackup,
    BeginVerification,
    CreateBackupSchedule,
    DeleteBackupSchedule,
    EndBackup,
    EndVerification,
    RaiseAlert,
    TriggerBackup,
    UpdateBackupSchedule,
)
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import BACKUP_ADVICE, FIELDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.backup import BackupResult, BackupRun, BackupSchedule, BackupSpec
from consensus.model.cluster import REHEARSAL
from consensus.model.event import EventType
from consensus.model.namespace import format_for_command, format_for_url
from consensus.model.node import NodeStatus
from consensus.model.operation import OperationStep
from consensus.outcomes import AnyOutcome, BackupStarted, Done, Refusal, conflict, invalid, not_found
from consensus.queries.operations.operation_conflicts import describe_wait, find_volume_conflict
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.store.state import State


def create(draft: Draft, command: CreateBackupSchedule) -> AnyOutcome:
    spec = command.spec
    if spec.name in draft.state.backup_schedules:
        return conflict(
            f"backup schedule {spec.name!r} already exists; PUT"
            f" /backup-schedules/{format_for_url(spec.name)} changes it"
        )
    refusal = _check_volume_is_local(draft.state, spec)
    if refusal is not None:
        return refusal
    now_s = draft.time_s
    schedule = BackupSchedule(
        spec=spec, created_at_s=now_s, updated_at_s=now_s, scheduled_until_s=now_s, run_now=command.run_now
    )
    draft.put(schedule if spec.verify_schedule is None else replace(schedule, verified_until_s=now_s))
    return Done()


def _check_volume_is_local(state: State, spec: BackupSpec) -> Refusal | None:
    volume = state.volumes.get(spec.volume)
    if volume is None:
        return invalid(f"volume: there is no volume {spec.volume!r}")
    if volume.type != "local":
        return invalid(f"volume: expected a local one, {spec.volume!r} is of type {volume.type}")
    return None


def update_schedule(draft: Draft, command: UpdateBackupSchedule) -> AnyOutcome:
    spec = command.spec
    known = draft.state.backup_schedules.get(spec.name)
    if known is None:
        return not_found("backup schedule", spec.name)
    refusal = _check_volume_is_local(draft.state, spec)
    if refusal is not None:
        return refusal
    changed = replace(known, spec=spec, updated_at_s=draft.time_s)
    before = known.spec
    if (spec.schedule, spec.time_zone, spec.suspended) != (before.schedule, before.time_zone, before.suspended):
        # Do not start backups for times at which the new schedule would have been due before this change.
        changed = replace(changed, scheduled_until_s=draft.time_s, skipped="")
    if spec.verify_schedule not in (None, before.verify_schedule):
        changed = replace(changed, verified_until_s=draft.time_s)
    draft.put(changed)
    return Done()


def delete(draft: Draft, command: DeleteBackupSchedule) -> AnyOutcome:
    if command.name not in draft.state.backup_schedules:
        return not_found("backup schedule", command.name)
    _delete_schedule_and_alerts(draft, command.name)
    return Done()


def delete_volume_schedules(draft: Draft, volume: str) -> None:
    """Delete the backup schedules of a deleted volume."""
    for schedule in draft.state.list_backup_schedules(volume):
        _delete_schedule_and_alerts(draft, schedule.name)


def _delete_schedule_and_alerts(draft: Draft, name: str) -> None:
    remember_schedule(draft, draft.state.backup_schedules[name])
    draft.delete(BackupSchedule, name)
    alert.resolve_alert_of_kind(draft, AlertKind.BACKUP_FAILED, name)
    alert.resolve_alert_of_kind(draft, AlertKind.BACKUP_UNREADABLE, name)
    alert.resolve_alert_of_kind(draft, AlertKind.TARGET_SHARED, name)


def explain_node_unavailable(state: State, schedule: BackupSchedule) -> str:
    """Return why no node can run the schedule's backups now, or "" if the volume's node can."""
    name = schedule.spec.volume
    volume = state.volumes[name]
    if volume.node_id is None:
        return f"volume {name!r} has no data yet: no container has mounted it"
    node = state.nodes.get(volume.node_id)
    if node is None or node.status is not NodeStatus.READY:
        return f"node {volume.node_id} of volume {name!r} is {'gone' if node is None else node.status.value}"
    return ""


def explain_backup_blocker(state: State, schedule: BackupSchedule) -> str:
    """Return why a backup cannot start now, or "" if it can."""
    if state.is_restore_rehearsal:
        return f"backups are suspended: {REHEARSAL}"
    if absence := explain_node_unavailable(state, schedule):
        return absence
    name = schedule.spec.volume
    for other in state.list_backup_schedules(name):
        if other.running is not None:
            return f"volume {name!r} is being backed up by schedule {other.name!r}"
    return ""


def trigger_manual_backup(draft: Draft, command: TriggerBackup) -> AnyOutcome:
    schedule = draft.state.backup_schedules.get(command.name)
    if schedule is None:
        return not_found("backup schedule", command.name)
    return _start_or_queue_backup(draft, schedule, is_requested=True)


def begin_scheduled_backup(draft: Draft, command: BeginBackup) -> AnyOutcome:
    """Start or skip a scheduled backup.

    Do nothing if its due time was already handled, such as by a previous leader.
    """
    schedule = draft.state.backup_schedules.get(command.name)
    if schedule is None:
        return not_found("backup schedule", command.name)
    at_s = command.scheduled_at_s
    if command.number != schedule.next_number or (schedule.spec.suspended and not schedule.is_requested):
        return Done()
    if at_s is not None:
        if at_s <= schedule.scheduled_until_s:
            return Done()
        schedule = replace(schedule, scheduled_until_s=at_s)
    if command.skip:
        at = format_utc(draft.time_s if at_s is None else at_s)
        draft.put(replace(schedule, skipped=f"{at}: {command.skip}"))
        return Done()
    return _start_or_queue_backup(draft, schedule)


def _start_or_queue_backup(draft: Draft, schedule: BackupSchedule, *, is_requested: bool = False) -> AnyOutcome:
    stop = explain_stopped_delegate(draft.state, "backup-schedule", schedule.name, draft.time_s)
    if reason := stop or explain_backup_blocker(draft.state, schedule):
        return conflict(reason)
    if (claim := find_volume_conflict(draft.state, OperationStep.VOLUME_BACKUP, schedule.spec.volume)) is not None:
        if not is_requested:
            return conflict(describe_wait(claim))
        draft.put(replace(schedule, is_requested=True))
        return BackupStarted(number=schedule.next_number)
    node_id = draft.state.volumes[schedule.spec.volume].node_id or ""
    run = BackupRun(number=schedule.next_number, node_id=node_id, started_at_s=draft.time_s)
    draft.put(replace(schedule, running=run, next_number=run.number + 1, run_now=False, is_requested=False))
    _emit_backup_event(draft, EventType.BACKUP_STARTED, schedule, run)
    return BackupStarted(number=run.number)


def end_backup(draft: Draft, command: EndBackup) -> AnyOutcome:
    schedule = draft.state.backup_schedules.get(command.name)
    if schedule is None:
        return not_found("backup schedule", command.name)
    run = schedule.running
    if run is None or run.number != command.number:
        return conflict(f"backup {command.number} of schedule {command.name!r} does not go on")
    result = BackupResult(
        number=run.number,
        node_id=run.node_id,
        started_at_s=run.started_at_s,
        ended_at_s=draft.time_s,
        error=command.error,
        stored=command.stored,
        size_bytes=command.size_bytes,
        deleted=command.deleted,
        warning=command.warning,
    )
    next_number = max(schedule.next_number, command.stored_number + 1)
    schedule = replace(schedule, running=None, last=result, next_number=next_number)
    if command.error:
        draft.put(replace(schedule, failures=schedule.failures + 1))
        _emit_backup_event(draft, EventType.BACKUP_FAILED, schedule, run, message=command.error)
    else:
        draft.put(replace(schedule, failures=0, last_good=result))
        stored, size = command.stored, command.size_bytes
        _emit_backup_event(
            draft, EventType.BACKUP_COMPLETED, schedule, run, stored=stored, size=size, message=command.warning
        )
    if command.error or command.warning:
        _raise_backup_failed_alert(draft, schedule, command.error or command.warning)
    else:
        alert.resolve_alert_of_kind(draft, AlertKind.BACKUP_FAILED, schedule.name)
    return Done()


def fail_running_file_backups(draft: Draft, volume: str, reason: str) -> None:
    """Fail any file backup in progress on a volume that is about to be overwritten. The leader retries it."""
    for schedule in draft.state.list_backup_schedules(volume):
        if schedule.running is not None and schedule.spec.dump is None:
            end_backup(draft, EndBackup(name=schedule.name, number=schedule.running.number, error=reason))


def begin_verification(draft: Draft, command: BeginVerification) -> AnyOutcome:
    schedule = draft.state.backup_schedules.get(command.name)
    if schedule is None:
        return not_found("backup schedule", command.name)
    if command.scheduled_at_s is not None:
        if command.scheduled_at_s <= schedule.verified_until_s:
            return Done()
        schedule = replace(schedule, verified_until_s=command.scheduled_at_s)
    if schedule.verifying is not None:
        return conflict(f"a backup of schedule {command.name!r} is being verified")
    if absence := explain_node_unavailable(draft.state, schedule):
        return conflict(absence)
    number = 1 if schedule.last_verification is None else schedule.last_verification.number + 1
    node_id = draft.state.volumes[schedule.spec.volume].node_id or ""
    draft.put(replace(schedule, verifying=BackupRun(number=number, node_id=node_id, started_at_s=draft.time_s)))
    return BackupStarted(number=number)


def end_verification(draft: Draft, command: EndVerification) -> AnyOutcome:
    schedule, name = draft.state.backup_schedules.get(command.name), command.name
    if schedule is None:
        return not_found("backup schedule", name)
    run, kind, volume = schedule.verifying, AlertKind.BACKUP_UNREADABLE, draft.state.volumes[schedule.spec.volume]
    if run is None or run.number != command.number:
        return conflict(f"verification {command.number} of schedule {name!r} does not go on")
    result = BackupResult(
        number=run.number,
        node_id=run.node_id,
        started_at_s=run.started_at_s,
        ended_at_s=draft.time_s,
        error=command.error,
        stored=command.stored,
        size_bytes=command.size_bytes,
    )
    draft.put(replace(schedule, verifying=None, last_verification=result))
    if not command.error:
        alert.resolve_alert_of_kind(draft, kind, name)
        return Done()
    argument = format_for_command(name, volume.namespace)
    message = (
        f"the newest backup of schedule {name} cannot be read back: {command.error}; correct that, make a new one with"
        f" `hivemind volume backup-schedule run {argument} --wait`, and check it with"
        f" `hivemind volume backup-schedule verify {argument}`"
    )
    alert.raise_alert_of_kind(draft, kind, name, Severity.CRITICAL, f"volume/{volume.name}", message)
    return Done()


def _raise_backup_failed_alert(draft: Draft, schedule: BackupSchedule, reason: str) -> None:
    kind, volume = AlertKind.BACKUP_FAILED, schedule.spec.volume
    if draft.state.feature_level >= BACKUP_ADVICE and volume in draft.state.volumes:
        argument = format_for_command(schedule.name, draft.state.volumes[volume].namespace)
        reason += f"; correct that, then try again with `hivemind volume backup-schedule run {argument} --wait`"
    raised = Alert(
        id=kind.get_lifecycle_id(schedule.name),
        severity=Severity.WARNING,
        resource=f"volume/{volume}",
        message=f"backup of volume {volume} by schedule {schedule.name}: {reason}",
        created_at_s=draft.time_s,
    )
    if draft.state.feature_level >= FIELDS_SINCE[Alert, "kind"]:
        raised = replace(raised, kind=kind, subject=schedule.name)
    alert.raise_alert(draft, RaiseAlert(raised))


def _emit_backup_event(
    draft: Draft, event_type: EventType, schedule: BackupSchedule, run: BackupRun, **data: str | int
) -> None:
    name, volume = schedule.name, schedule.spec.volume
    resources = [f"backup-schedule/{name}", f"volume/{volume}", f"node/{run.node_id}"]
    about = {"schedule": name, "volume": volume, "number": run.number, "node_id": run.node_id}
    draft.emit_event(event_type, resources, **about, **data)
