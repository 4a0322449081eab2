"""Schedules backup verification, which reads back a volume's newest backup according to `verify_schedule`.

This module also fails the verifications whose node is lost.
"""

import math
from functools import lru_cache

from consensus.apply.volume_backup import explain_node_unavailable
from consensus.commands import BeginVerification, EndVerification
from consensus.model.backup import BackupSchedule
from consensus.model.cron_schedule import last_due_s, next_due_s
from consensus.store.state import State
from hivemind.orchestrator.scheduled.backups import compute_backup_deadline_s, explain_lost_backup_run
from runtime.supervision.error_boundary import catch_and_report

_find_due_s = lru_cache(maxsize=4096)(next_due_s)


class VerificationPlanner:
    """Plans backup verifications for one leadership term.

    `due_at_s` is when the next verification starts or times out, in Unix seconds.
    """

    def __init__(self) -> None:
        self.due_at_s = math.inf

    def plan(self, state: State, wall_s: float) -> list[BeginVerification | EndVerification]:
        """Return the commands that start due verifications and end lost ones. `wall_s` is Unix time.

        A verification waits for the first backup, and for the volume's node to be available.
        """
        commands: list[BeginVerification | EndVerification] = []
        self.due_at_s = math.inf
        for name, schedule in state.backup_schedules.items():
            spec, run = schedule.spec, schedule.verifying
            if run is None and spec.verify_schedule is None:
                continue
            with catch_and_report(f"backup schedule {name}"):
                if (at_s := _compute_next_verification_s(schedule)) > wall_s:
                    self.due_at_s = min(self.due_at_s, at_s)
                if run is not None:
                    if error := explain_lost_backup_run(state, schedule, run, wall_s):
                        commands.append(EndVerification(name, run.number, error))
                elif at_s <= wall_s and not explain_node_unavailable(state, schedule):
                    instant_s = last_due_s(str(spec.verify_schedule), spec.time_zone, schedule.verified_until_s, wall_s)
                    commands.append(BeginVerification(name, instant_s or at_s))
        return commands


def _compute_next_verification_s(schedule: BackupSchedule) -> float:
    spec = schedule.spec
    if schedule.verifying is not None:
        return compute_backup_deadline_s(schedule, schedule.verifying)
    if spec.verify_schedule is None or spec.suspended or schedule.last_good is None:
        return math.inf
    return _find_due_s(spec.verify_schedule, spec.time_zone, schedule.verified_until_s)
