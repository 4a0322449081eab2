"""Alerts about cloud machines that were not created, or that never joined. Pure.

Those of node pools are in the alert of their pool.
"""

from __future__ import annotations

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.cloud_machine import MachinePhase
from consensus.store.state import State
from hivemind.orchestrator.failure_alerts import Problem, update

PATIENCE_S = 30.0
"""A user who waits for the machine gets the error as the answer, and the machine is forgotten at once."""


def plan(state: State, wall_s: float) -> list[RaiseAlert | ResolveAlert]:
    """`wall_s`: Unix time."""
    problems = {
        machine.name: Problem(
            Severity.WARNING, f"cloud-machine/{machine.name}", f"machine {machine.name}: {machine.message}"
        )
        for machine in state.cloud_machines.values()
        if machine.phase is MachinePhase.FAILED and not machine.pool and wall_s >= machine.phase_since_s + PATIENCE_S
    }
    topics = (alert.topic for alert in state.alerts.values())
    raised = {subject for kind, subject in topics if kind is AlertKind.MACHINE_FAILED}
    return [
        command
        for name in sorted(raised | problems.keys())
        for command in update(state, AlertKind.MACHINE_FAILED, name, problems.get(name), wall_s, refresh=True)
    ]
