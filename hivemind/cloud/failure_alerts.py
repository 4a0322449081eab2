"""Plan alerts for cloud machines that failed to be created, to join or to be deleted. Does no I/O.

Also explains the likely cause of a failed join. Failed machines in a node pool are reported in the pool's alert
instead.
"""

import ipaddress

from api.interfaces.cloud_types import Instance
from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.cloud_machine import CloudMachine, Joining, MachineJoinStage, MachinePhase
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.store.state import State

FAILURE_ALERT_DELAY_S = 30.0
"""How long a machine must have been failed before an alert is raised.

If a user is waiting for the machine, the API returns the error and removes the machine's record at once. The delay
avoids an alert in that case.
"""
DELETION_ALERT_DELAY_S = 1800.0
"""How long a deletion may take before an alert is raised. Providers take only minutes, as do most drains."""


def plan_failure_alerts(state: State, wall_s: float) -> list[RaiseAlert | ResolveAlert]:
    """Return the commands that raise and resolve machine failure alerts. `wall_s` is the current Unix time."""
    kind = AlertKind.MACHINE_FAILED
    problems = {
        (kind, name): ObservedProblem(Severity.WARNING, f"cloud-machine/{name}", f"machine {name}: {words}")
        for name, machine in state.cloud_machines.items()
        if (words := _describe_machine_problem(machine, wall_s)) is not None
    }
    return list(reconcile_alerts(state, [kind], problems, wall_s))


def _describe_machine_problem(machine: CloudMachine, wall_s: float) -> str | None:
    age_s = wall_s - machine.phase_since_s
    if machine.phase is MachinePhase.FAILED and not machine.pool and age_s >= FAILURE_ALERT_DELAY_S:
        return machine.message
    if machine.phase is MachinePhase.DELETING and age_s >= DELETION_ALERT_DELAY_S:
        return (
            f"its deletion has not finished, so it is still billed: {machine.message or 'the provider still lists it'}"
        )
    return None


def explain_failed_join(machine: CloudMachine, joining: Joining, instance: Instance | None) -> str:
    """Explain why a machine has not joined, from its last progress report and its state at the provider."""
    if instance is None:
        return "the provider no longer has it"
    if instance.state not in ("running", "unknown"):
        return f"the provider shows it as {instance.state}"
    no_way_out = "" if instance.public_ip else ". It has no public address, so its network needs NAT to get packages"
    stage = machine.find_join_stage()
    if stage is MachineJoinStage.INSTALL_FAILED:
        return machine.message.rstrip(".") + no_way_out
    if stage is MachineJoinStage.INSTALLING:
        return f"its installation started, but did not finish{no_way_out}"
    if stage is MachineJoinStage.INSTALLED:
        return f"it has installed Hivemind, but no node has admitted it. It must reach {', '.join(joining.members)}"
    causes = [f"it has not reported to any node. It must reach {', '.join(joining.servers)}"]
    if all(_is_private_address(member.rpartition(":")[0].strip("[]")) for member in joining.members):
        causes.append("These addresses are private, so `network` must be the nodes' network, or have a route to it")
    elif not instance.public_ip:
        causes.append("It has no public address, so its network needs NAT")
    if machine.spec.image:
        causes.append(f"Its image {machine.spec.image} must run user data")
    return ". ".join(causes)


def _is_private_address(host: str) -> bool:
    try:
        return not ipaddress.ip_address(host).is_global
    except ValueError:
        return False
