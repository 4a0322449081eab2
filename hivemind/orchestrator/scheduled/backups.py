"""Starts scheduled volume backups, retries failed ones, and fails running backups whose node is lost.

If several scheduled times passed while there was no leader, only one backup is made. A backup waits while another
schedule is backing up the same volume, while the volume's node is unreachable, or while a conflicting operation is in
progress.
"""

from consensus.apply.volume_backup import explain_backup_blocker
from consensus.commands import BeginBackup, EndBackup
from consensus.model.backup import BackupRun, BackupSchedule
from consensus.model.cron_schedule import last_due_s, next_due_s
from consensus.model.node import NodeStatus
from consensus.model.operation import OperationStep
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.operations.operation_conflicts import find_volume_conflict
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import awaits_pool_move
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report

RETRY_FIRST_S = 60.0
RETRY_MAX_S = 3600.0
REPORT_GRACE_S = 60.0
"""Grace period after a backup's timeout, in which its node can report the timeout itself."""
_NEVER = float("inf")


def retry_at_s(schedule: BackupSchedule) -> float:
    """Return when to retry a failed backup, in Unix seconds, or infinity if the last one did not fail."""
    if schedule.last is None or not schedule.failures:
        return _NEVER
    return schedule.last.ended_at_s + min(RETRY_MAX_S, RETRY_FIRST_S * 2.0 ** min(schedule.failures - 1, 10))


def compute_next_action_s(schedule: BackupSchedule) -> float:
    """Return when the schedule next needs a command, in Unix seconds, or infinity for never."""
    if schedule.running is not None:
        return compute_backup_deadline_s(schedule, schedule.running)
    if schedule.is_requested:
        return 0.0
    if schedule.spec.suspended:
        return _NEVER
    if schedule.run_now:
        return 0.0
    spec = schedule.spec
    return min(retry_at_s(schedule), next_due_s(spec.schedule, spec.time_zone, schedule.scheduled_until_s))


def compute_backup_deadline_s(schedule: BackupSchedule, run: BackupRun) -> float:
    return run.started_at_s + schedule.spec.timeout_s + REPORT_GRACE_S


class BackupPlanner:
    """Plans scheduled backups for one leadership term, caching due times so that idle rounds are cheap."""

    def __init__(self) -> None:
        self._due: dict[str, tuple[BackupSchedule, float]] = {}
        self._looked_s = 0.0

    @property
    def due_at_s(self) -> float:
        """When the next schedule becomes due. Overdue schedules are excluded: they are rechecked after each change."""
        return min((at_s for _, at_s in self._due.values() if at_s > self._looked_s), default=_NEVER)

    def plan(self, state: State, wall_s: float) -> list[BeginBackup | EndBackup]:
        """Return the commands that start due backups and end lost ones. `wall_s` is Unix time."""
        commands: list[BeginBackup | EndBackup] = []
        begun: set[str] = set()
        known, self._due = self._due, {}
        for name in sorted(state.backup_schedules):
            with catch_and_report(f"backup schedule {name}"):
                schedule = state.backup_schedules[name]
                before, at_s = known.get(name, (None, 0.0))
                if before is not schedule:
                    at_s = compute_next_action_s(schedule)
                command: BeginBackup | EndBackup | None = None
                if schedule.running is not None:
                    command = _plan_failing_lost_backup(state, schedule, schedule.running, wall_s)
                elif at_s <= wall_s and schedule.spec.volume not in begun:
                    command = begin = _plan_backup_start(state, schedule, wall_s)
                    if begin is not None and not begin.skip:
                        begun.add(schedule.spec.volume)
                if command is not None:
                    commands.append(command)
                self._due[name] = schedule, at_s
        self._looked_s = wall_s
        return commands


def explain_lost_backup_run(state: State, schedule: BackupSchedule, run: BackupRun, wall_s: float) -> str:
    """Return why a backup or verification will never report a result, or "" if it still may."""
    node = state.nodes.get(run.node_id)
    if node is None or node.status in (NodeStatus.LOST, NodeStatus.LEFT):
        return f"node {run.node_id} was lost during the backup"
    if wall_s >= compute_backup_deadline_s(schedule, run):
        return f"it timed out after {schedule.spec.timeout}, and node {run.node_id} reported no error"
    return ""


def _plan_failing_lost_backup(
    state: State, schedule: BackupSchedule, run: BackupRun, wall_s: float
) -> EndBackup | None:
    error = explain_lost_backup_run(state, schedule, run, wall_s)
    return EndBackup(name=schedule.name, number=run.number, error=error) if error else None


def _plan_backup_start(state: State, schedule: BackupSchedule, wall_s: float) -> BeginBackup | None:
    spec = schedule.spec
    instant_s = last_due_s(spec.schedule, spec.time_zone, schedule.scheduled_until_s, wall_s)
    if stop := explain_stopped_delegate(state, "backup-schedule", schedule.name, wall_s):
        return None if instant_s is None else BeginBackup(schedule.name, schedule.next_number, instant_s, stop)
    if find_volume_conflict(state, OperationStep.VOLUME_BACKUP, spec.volume) is not None:
        return None
    if (
        schedule.run_now
        and not schedule.is_requested
        and instant_s is None
        and not _is_ready_for_first_backup(state, spec.volume)
    ):
        return None
    reason = explain_backup_blocker(state, schedule)
    if not reason:
        return BeginBackup(name=schedule.name, number=schedule.next_number, scheduled_at_s=instant_s)
    # Skip the backup if its node was removed. Wait if the node is only lost, because it may return.
    if state.volumes[spec.volume].node_id not in state.nodes and instant_s is not None:
        return BeginBackup(schedule.name, schedule.next_number, instant_s, reason)
    return None


def _is_ready_for_first_backup(state: State, name: str) -> bool:
    """Return whether the volume's apps have created their data, and a database could be dumped."""
    volume = state.volumes[name]
    copy = find_live_copy(state, name, volume.node_id)
    if copy is None or copy.status != "present" or find_deploy_in_progress(state, volume.namespace) is not None:
        return False
    users = (task for task in state.list_tasks_mounting_volume(name) if task.wanted and not task.run)
    return not awaits_pool_move(state, name) and all(state.serves(task) or task.has_completed for task in users)
