"""Authenticates and records the installation progress that a new cloud machine reports."""

import hmac

from consensus.commands import ReportCloudMachine
from consensus.log.feature_levels import FINDINGS
from consensus.model.cloud_machine import CloudMachine, MachineJoinStage, MachinePhase
from consensus.store.state import State

STAGES = {
    "started": MachineJoinStage.INSTALLING,
    "failed": MachineJoinStage.INSTALL_FAILED,
    "installed": MachineJoinStage.INSTALLED,
}
"""Maps the stage names used in progress requests to stages."""
_MESSAGES = {
    MachineJoinStage.INSTALLING: "it is installing Hivemind",
    MachineJoinStage.INSTALL_FAILED: "its installation failed",
    MachineJoinStage.INSTALLED: "it has installed Hivemind",
    MachineJoinStage.JOINED: "it has joined",
}


def authenticate_reporting_machine(state: State, *, stage: str, text: str, proof: str) -> CloudMachine | None:
    """Return the machine whose join token produced the HMAC `proof`, or None.

    `hivemind/cloud/progress.py` computes the proof on the machine.
    """
    signed = f"hivemind progress 1 {stage} {text}".encode()
    for machine in state.cloud_machines.values():
        token = None if machine.joining is None else state.join_tokens.get(machine.joining.token_id)
        if token is not None:
            expected = hmac.new(token.secret_hash.encode(), signed, "sha256").hexdigest()
            if hmac.compare_digest(expected.encode(), proof.encode()):
                return machine
    return None


def plan_progress_update(
    state: State, machine: CloudMachine, stage: MachineJoinStage, text: str
) -> ReportCloudMachine | None:
    """Return the command that stores a machine's progress report, or None if the report changes nothing."""
    if machine.phase is not MachinePhase.CREATED or machine.node_id:
        return None
    # The machine keeps retrying, and its last error is more informative than another "installing".
    if stage is MachineJoinStage.INSTALLING and machine.find_join_stage() is MachineJoinStage.INSTALL_FAILED:
        return None
    report = make_stage_report(state, machine, stage, text)
    return None if report.message == machine.message else report


def make_stage_report(
    state: State, machine: CloudMachine, stage: MachineJoinStage, text: str = ""
) -> ReportCloudMachine:
    """Return the command that moves a machine to `stage`. `text` is a detail from the machine, such as its error."""
    words = " ".join("".join(each if each.isprintable() else " " for each in text).split())
    return ReportCloudMachine(
        name=machine.name,
        operation=machine.operation,
        phase=machine.phase,
        message=f"{_MESSAGES[stage]}: {words}" if words else _MESSAGES[stage],
        stage=stage if state.feature_level >= FINDINGS else None,
    )
