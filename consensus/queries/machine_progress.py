"""What a new cloud machine reports about its installation. Pure."""

from __future__ import annotations

import hmac

from consensus.commands import ReportCloudMachine
from consensus.log.features import FINDINGS
from consensus.model.cloud_machine import CloudMachine, MachinePhase, MachineStage
from consensus.store.state import State

STAGES = {
    "started": MachineStage.INSTALLING,
    "failed": MachineStage.INSTALL_FAILED,
    "installed": MachineStage.INSTALLED,
}
"""By the words of the request."""
_MESSAGES = {
    MachineStage.INSTALLING: "it is installing Hivemind",
    MachineStage.INSTALL_FAILED: "its installation failed",
    MachineStage.INSTALLED: "it has installed Hivemind",
    MachineStage.JOINED: "it has joined",
}


def find_reporting_machine(state: State, *, stage: str, text: str, proof: str) -> CloudMachine | None:
    """Return the machine whose join token made `proof`, as `hivemind/cloud/progress.py` does."""
    signed = f"hivemind progress 1 {stage} {text}".encode()
    for machine in state.cloud_machines.values():
        token = None if machine.joining is None else state.join_tokens.get(machine.joining.token_id)
        if token is not None:
            expected = hmac.new(token.secret_hash.encode(), signed, "sha256").hexdigest()
            if hmac.compare_digest(expected.encode(), proof.encode()):
                return machine
    return None


def plan_progress(state: State, machine: CloudMachine, stage: MachineStage, text: str) -> ReportCloudMachine | None:
    """Return the command that stores a machine's own report; None if the report changes nothing."""
    if machine.phase is not MachinePhase.CREATED or machine.node_id:
        return None
    # The machine tries again and again, and the last error says more than that.
    if stage is MachineStage.INSTALLING and machine.find_stage() is MachineStage.INSTALL_FAILED:
        return None
    report = make_stage_report(state, machine, stage, text)
    return None if report.message == machine.message else report


def make_stage_report(state: State, machine: CloudMachine, stage: MachineStage, text: str = "") -> ReportCloudMachine:
    """Return the command that moves a machine to `stage`. `text` comes from the machine, such as its error."""
    words = " ".join("".join(each if each.isprintable() else " " for each in text).split())
    return ReportCloudMachine(
        name=machine.name,
        operation=machine.operation,
        phase=machine.phase,
        message=f"{_MESSAGES[stage]}: {words}" if words else _MESSAGES[stage],
        stage=stage if state.feature_level >= FINDINGS else None,
    )
