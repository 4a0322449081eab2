"""Parses the status messages of older versions, which stored some state only as human-readable text.

Other code does not parse messages, apart from the `EXCEPTIONS` in tests/tidy/test_messages.py. Nodes of different
versions must apply a log entry identically, so these functions reproduce the results of the released versions,
including their flaws: for example, a message lists only the first eight closed ports. The strings in this module must
never change.
"""

import re
from functools import lru_cache

from consensus.model.container_findings import FindingKind, Findings, TaskFinding
from consensus.model.pipeline_run import DEPLOY, RunFailure
from consensus.model.task_wait_reasons import AwaitsApps, AwaitsRoom, AwaitsWriter, Wait

_FENCED = "fenced: its traffic is paused until the leader renews the lease on its volumes"
_CHECKS = ("post_start", "startup_check", "health_check", "readiness_check")
_STAGES = {
    "it is installing Hivemind": "installing",
    "its installation failed": "install_failed",
    "it has installed Hivemind": "installed",
}


@lru_cache(maxsize=256)
def parse_task_findings(message: str) -> Findings:
    """Parse the findings (diagnosed problems) from a task status message written before feature level 5."""
    if message.startswith("nothing listens on "):
        return (_read_closed_ports(message),)
    if message.startswith("keeps crashing: "):
        return (TaskFinding(FindingKind.CRASH_LOOP),)
    if message == _FENCED:
        return (TaskFinding(FindingKind.FENCED),)
    if message.startswith(("network", "init container", "sidecar")):
        return (TaskFinding(FindingKind.AWAITS_CONTAINER),)
    return tuple(TaskFinding(FindingKind.PENDING_CHECK, check=name) for name in _CHECKS if message.startswith(name))


def _read_closed_ports(message: str) -> TaskFinding:
    """Parse a message such as ``nothing listens on 8080, 9000-9010 in web-1 yet; it listens on 80``."""
    closed = message.partition(" in ")[0].partition(" and ")[0]
    ports = tuple((int(first), int(last or first)) for first, last in re.findall(r"([0-9]+)(?:-([0-9]+))?", closed))
    _, has_others, others = message.partition("; it listens on ")
    listens_elsewhere = bool(has_others) and not message.endswith("; it listens on no TCP port")
    listening = tuple(map(int, re.findall(r"\b([0-9]{1,5})(?= only | of the node |, | and |\Z)", others)))
    if " yet; " in message:
        return TaskFinding(FindingKind.SLOW_START, ports, listening)
    return TaskFinding(FindingKind.WRONG_PORT if listens_elsewhere else FindingKind.CLOSED_PORT, ports, listening)


def parse_wait_reason(message: str) -> Wait | None:
    """Parse the reason why a task is waiting from a message written before feature level 3.

    Returns None if the message does not describe a wait. The app names of `AwaitsApps` are left empty, because no
    decision depends on them.
    """
    if not message.startswith("waits for "):
        return None
    for beginning, kind in (("waits for the end of ", AwaitsWriter), ("waits for room on ", AwaitsRoom)):
        if message.startswith(beginning):
            return kind(message.removeprefix(beginning).partition(",")[0])
    return AwaitsApps(())


def read_machine_stage(message: str) -> str:
    """Parse the `MachineJoinStage` from a cloud machine's message written before feature level 5, or return ""."""
    return next((stage for beginning, stage in _STAGES.items() if message.startswith(beginning)), "")


def read_machine_failure(message: str) -> str:
    """Return the failure reason from a cloud machine's message written before feature level 5.

    The suffix that explains why the machine has not been deleted yet is removed.
    """
    return message.partition(" Not deleted yet: ")[0]


def read_domain_problems(message: str) -> dict[str, str]:
    """Parse `NodeCondition.domains` from a condition's message written before feature level 5."""
    problems: dict[str, str] = {}
    for problem in message.split("; "):
        name, colon, reason = problem.partition(": ")
        problems.setdefault(*(("", problem) if not colon or " " in name else (name, reason)))
    return problems


def parse_deployment_awaits_field(message: str) -> str | None:
    """Parse the `awaits` field from a deployment status sent by a node older than version 0.5.0."""
    decisions = {"Waiting for promotion": "promotion", "Waiting for the name of the winner": "winner"}
    return next((decision for beginning, decision in decisions.items() if message.startswith(beginning)), None)


def is_rollout_of_secret(reason: str, secret: str, version: int) -> bool:
    """Return whether the `reason` of a deployment from below feature level 9 names this version of a secret."""
    return f"secret {secret} has version {version}" in reason.split(", ")


def parse_run_failure(step: str, reason: str) -> RunFailure:
    """Parse the kind of failure from the message of a pipeline run that has stored none."""
    if " was not built: " in reason:
        return "build"
    refusal = r": (?:try again after `|wait for that|wait for its end)|stays stopped, because its data"
    return "conflict" if step == DEPLOY and re.search(refusal, reason) else "other"


def is_cancellation(message: str) -> bool:
    """Return whether the message of a stack deploy from below feature level 9 says that it was cancelled."""
    return message.startswith("cancelled by ")
