"""Applies commands for the cluster-wide backup policy, and for the stack backups that it runs.

A stack has at most one backup in progress.
"""

from msgspec.structs import asdict, replace

from consensus import commands
from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.log.feature_levels import CORRECTED_TIMES, RECORDED_FAILURES, RESUMED_BACKUPS
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup_policy import (
    POLICY_ID,
    BackupCheck,
    BackupPolicy,
    CheckReport,
    PointResult,
    PointRun,
    StackBackup,
)
from consensus.model.event import EventType
from consensus.model.namespace import strip_namespace
from consensus.model.recovery_point import make_point_id
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.backups.backup_checks import describe_damaged_recovery_points, describe_orphan_snapshots
from consensus.queries.backups.stack_backups import (
    NO_POLICY,
    apply_existence_check,
    describe_lost_backup,
    explain_suspended_backups,
    find_expected_backup,
    get_stack_backup_state,
    is_covered_by_policy,
    list_data_volumes,
)

_FAILED = AlertKind.STACK_BACKUP_FAILED
_MAX_RECORDED_FAILURES = 20
_REOPENED = "`hivemind backup init` has run since the last check"


def set_policy(draft: Draft, command: commands.SetBackupPolicy) -> AnyOutcome:
    known = draft.state.backup_policy
    if known is not None and known.repository_id == command.repository_id:
        draft.put(replace(known, access=command.access, settings=command.settings))
        # Invalidate earlier checks, because the new location may hold an outdated copy of the repository.
        for _, row in sorted(draft.state.stack_backups.items()):
            if row.last_check is not None:
                draft.put(replace(row, last_check=replace(row.last_check, error=_REOPENED)))
    else:
        _reset_backup_results(draft)
        exposed_to = _switch_repository(draft, command.repository_id)
        draft.put(BackupPolicy(**asdict(command), created_at_s=draft.time_s, exposed_to=exposed_to))
    return Done()


def update_policy(draft: Draft, command: commands.UpdateBackupPolicy) -> AnyOutcome:
    if (known := draft.state.backup_policy) is None:
        return conflict(NO_POLICY)
    draft.put(replace(known, settings=command.settings))
    return Done()


def delete_policy(draft: Draft, _command: commands.DeleteBackupPolicy) -> AnyOutcome:
    if (known := draft.state.backup_policy) is None:
        return conflict(NO_POLICY)
    if (cluster := draft.state.cluster) is not None and draft.state.feature_level >= RESUMED_BACKUPS:
        # If backups resumed with the default retention, they would delete points that a longer one has kept.
        draft.put_cluster(replace(cluster, disabled_backup_settings=known.settings))
    _reset_backup_results(draft)
    _switch_repository(draft, None)
    draft.delete(BackupPolicy, POLICY_ID)
    return Done()


def _switch_repository(draft: Draft, repository_id: str | None) -> str:
    """Record the current repository as a former one. Return the node to which the next one is exposed, or ""."""
    if (cluster := draft.state.cluster) is None or draft.state.feature_level < RESUMED_BACKUPS:
        return ""
    former = dict(cluster.former_repositories)
    if (known := draft.state.backup_policy) is not None:
        former[known.repository_id] = known.exposed_to
    exposed_to = "" if repository_id is None else former.pop(repository_id, "")
    if former != cluster.former_repositories:
        draft.put_cluster(replace(cluster, former_repositories=former))
    return exposed_to


def mark_repository_exposed(draft: Draft, command: commands.MarkRepositoryExposed) -> AnyOutcome:
    if (known := draft.state.backup_policy) is not None:
        draft.put(replace(known, exposed_to=command.node_id))
    if (cluster := draft.state.cluster) is not None and (former := cluster.former_repositories):
        # The node may have the earlier keys too, and `backup init` can return to those repositories.
        draft.put_cluster(replace(cluster, former_repositories=dict.fromkeys(former, command.node_id)))
    return Done()


def _reset_backup_results(draft: Draft) -> None:
    for stack, row in sorted(draft.state.stack_backups.items()):
        new = StackBackup(stack=stack, settings=row.settings, next_number=row.next_number, included_by=row.included_by)
        if draft.state.feature_level >= RECORDED_FAILURES:
            # This cancels any backup in progress. Record it, so that its leftover data does not count as orphaned if
            # the repository is used again.
            new = replace(new, unstored=(*row.unstored, *([row.running.point] if row.running else ())))
        draft.put(new)
        alert.resolve_alert_of_kind(draft, AlertKind.RESTORE_TEST_FAILED, stack)
        alert.resolve_alert_of_kind(draft, _FAILED, stack)
        _update_backup_damage_alerts(draft, stack)


def forget_cluster(draft: Draft) -> None:
    """Drop the original cluster's backup activity after a cluster restore.

    That is its running backups, backup requests and repository check results.
    """
    for _, row in sorted(draft.state.stack_backups.items()):
        draft.put(replace(row, running=None, is_requested=False, last_check=None))
        _update_backup_damage_alerts(draft, row.stack)


def set_stack_backup_settings(draft: Draft, command: commands.SetStackBackupSettings) -> AnyOutcome:
    row, included = get_stack_backup_state(draft.state, command.stack), set(command.settings.include or ())
    if command.included_by is None and not included.issubset(row.settings.include or ()):
        return conflict(f"the included host paths of stack {row.stack} have changed meanwhile")
    included_by = (command.included_by or row.included_by) if included else None
    draft.put(replace(row, settings=command.settings, included_by=included_by))
    return Done()


def request_stack_backups(draft: Draft, command: commands.RequestStackBackups) -> AnyOutcome:
    policy = draft.state.backup_policy
    if (reason := explain_suspended_backups(draft.state)) or policy is None:
        return conflict(reason)
    for stack in command.stacks:
        if not is_covered_by_policy(draft.state, stack):
            return not_found("stack", stack)
        draft.put(replace(get_stack_backup_state(draft.state, stack), is_requested=True))
    if command.with_state:
        draft.put(replace(policy, uploads=replace(policy.uploads, requested=policy.uploads.requested + 1)))
    return Done()


def begin_stack_backup(draft: Draft, command: commands.BeginStackBackup) -> AnyOutcome:
    row, cluster = get_stack_backup_state(draft.state, command.stack), draft.state.cluster
    if (reason := explain_suspended_backups(draft.state)) or cluster is None:
        return conflict(reason)
    if row.running is not None or command.number != row.next_number:
        return conflict(f"backup {command.number} of stack {row.stack} is not the next one")
    point = make_point_id(draft.time_s, f"{cluster.id} {row.stack} {draft.index}")
    run = PointRun(number=command.number, point=point, started_at_s=draft.time_s, started_index=draft.moment_index)
    draft.put(replace(row, running=run, next_number=run.number + 1, is_requested=False))
    _emit_stack_backup_event(draft, EventType.STACK_BACKUP_STARTED, row.stack, point, "")
    return Done()


def end_stack_backup(draft: Draft, command: commands.EndStackBackup) -> AnyOutcome:
    row, report, stack = get_stack_backup_state(draft.state, command.stack), command.report, command.stack
    if row.running is None or row.running.point != command.point:
        return conflict(f"backup {command.point} of stack {stack} is not running")
    result = PointResult(**asdict(row.running), ended_at_s=draft.time_s, ended_index=draft.moment_index, report=report)
    if draft.state.feature_level >= RECORDED_FAILURES:
        # Bound the list: during a storage outage, only the first and the latest failures can have left data.
        earlier = (
            *row.unstored[:_MAX_RECORDED_FAILURES],
            *row.unstored[_MAX_RECORDED_FAILURES:][-_MAX_RECORDED_FAILURES:],
        )
        row = replace(row, unstored=() if report.is_stored else (*earlier, result.point))
    if not report.error:
        if draft.state.feature_level >= CORRECTED_TIMES:
            saved = (
                each for each in list_data_volumes(draft.state, stack) if strip_namespace(each.name) in report.volumes
            )
            postdated_s = tuple(each.created_at_s for each in saved if each.created_at_s > draft.time_s)
            result = replace(result, postdated_s=postdated_s)
        draft.put(replace(row, running=None, last=result, last_good=result, failures=0, lost=None))
        event = EventType.STACK_BACKUP_FAILED if report.omission else EventType.STACK_BACKUP_COMPLETED
        _emit_stack_backup_event(draft, event, stack, result.point, report.omission or report.warning)
        _update_alert_of_good_backup(draft, stack, result)
        _store_check_report(draft, stack, command.check)
        return Done()
    draft.put(replace(row, running=None, last=result, failures=row.failures + 1))
    _emit_stack_backup_event(draft, EventType.STACK_BACKUP_FAILED, stack, result.point, report.error)
    _store_check_report(draft, stack, command.check)
    if row.failures or not report.is_interrupted:
        message = f"the backup of stack {stack} failed: {report.error}. `hivemind backup run {stack}` tries again"
        alert.raise_alert_of_kind(draft, _FAILED, stack, Severity.WARNING, f"stack-backup/{stack}", message)
    return Done()


def _update_alert_of_good_backup(draft: Draft, stack: str, good: PointResult | None) -> None:
    if good is not None and good.report.omission:
        message = f"the backup of stack {stack} lacks files: {good.report.omission}"
        alert.raise_alert_of_kind(draft, _FAILED, stack, Severity.WARNING, f"stack-backup/{stack}", message)
    else:
        alert.resolve_alert_of_kind(draft, _FAILED, stack)


def forget_recovery_point(draft: Draft, command: commands.ForgetRecoveryPoint) -> AnyOutcome:
    row = get_stack_backup_state(draft.state, command.stack)
    if row.last_good is not None and row.last_good.point == command.point:
        draft.put(row := replace(row, last_good=None))
    if (check := row.last_check) is not None:
        report = CheckReport(
            points=tuple(each for each in check.report.points if each != command.point),
            damaged={each: reason for each, reason in check.report.damaged.items() if each != command.point},
            orphans=tuple(each for each in check.report.orphans if each != command.point),
        )
        draft.put(replace(row, last_check=replace(check, report=report)))
        _update_backup_damage_alerts(draft, row.stack)
    return Done()


def record_recovery_point_presence(draft: Draft, command: commands.RecordPointPresence) -> AnyOutcome:
    _store_recovery_point_presence(draft, command.stack, command.point, command.problem)
    return Done()


def _store_recovery_point_presence(draft: Draft, stack: str, point: str, problem: str) -> None:
    known = get_stack_backup_state(draft.state, stack)
    if (row := apply_existence_check(known, point, problem)) == known:
        return
    draft.put(row)
    if row.lost is not None:
        alert.raise_alert_of_kind(
            draft, _FAILED, stack, Severity.WARNING, f"stack-backup/{stack}", describe_lost_backup(row)
        )
    elif not row.failures:
        _update_alert_of_good_backup(draft, stack, row.last_good)


def record_repository_check(draft: Draft, command: commands.RecordBackupCheck) -> AnyOutcome:
    row = get_stack_backup_state(draft.state, command.stack)
    if row.last is None or row.next_number != command.next_number:
        return conflict(f"the backups of stack {row.stack} have changed during the check")
    if command.report is None:
        draft.put(replace(row, last_check=replace(row.check, error=command.error)))
    _store_check_report(draft, row.stack, command.report)
    return Done()


def _store_check_report(draft: Draft, stack: str, report: CheckReport | None) -> None:
    """Store a repository check's report, if any, and update the last good backup and the alerts to match it."""
    if report is not None:
        row = get_stack_backup_state(draft.state, stack)
        draft.put(replace(row, last_check=BackupCheck(report=report, checked_at_s=draft.time_s)))
        if (good := find_expected_backup(row)) is not None and good.point in report.points:
            _store_recovery_point_presence(draft, stack, good.point, report.damaged.get(good.point, ""))
    _update_backup_damage_alerts(draft, stack)


def _update_backup_damage_alerts(draft: Draft, stack: str) -> None:
    row = get_stack_backup_state(draft.state, stack)
    for kind, message in (
        (AlertKind.BACKUP_DAMAGED, describe_damaged_recovery_points(row)),
        (AlertKind.BACKUP_ORPHANED, describe_orphan_snapshots(stack, row.check.report)),
    ):
        if message:
            alert.raise_alert_of_kind(draft, kind, stack, Severity.WARNING, f"stack-backup/{stack}", message)
        else:
            alert.resolve_alert_of_kind(draft, kind, stack)


def delete_stack_backup_record(draft: Draft, command: commands.ForgetStackBackup) -> AnyOutcome:
    if command.stack in draft.state.stack_backups and not is_covered_by_policy(draft.state, command.stack):
        alert.resolve_alert_of_kind(draft, _FAILED, command.stack)
        alert.resolve_alert_of_kind(draft, AlertKind.RESTORE_TEST_FAILED, command.stack)
        draft.delete(StackBackup, command.stack)
        _update_backup_damage_alerts(draft, command.stack)
    return Done()


def record_cluster_state_upload(draft: Draft, command: commands.RecordStateUpload) -> AnyOutcome:
    if (policy := draft.state.backup_policy) is None:
        return conflict(NO_POLICY)
    known = policy.uploads
    handled = min(known.requested, max(known.handled, command.handled))
    stored_at_s = known.stored_at_s if command.error else draft.time_s
    draft.put(replace(policy, uploads=replace(known, handled=handled, stored_at_s=stored_at_s, error=command.error)))
    return Done()


def _emit_stack_backup_event(draft: Draft, event_type: EventType, stack: str, point: str, message: str) -> None:
    draft.emit_event(event_type, [f"stack-backup/{stack}"], stack=stack, point=point, message=message)
