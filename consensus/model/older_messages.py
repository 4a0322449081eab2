"""Recovers state from the sentences of older nodes, which stored nothing else. No other code parses a message.

Nodes of two versions must apply an entry alike, so the results are those that the released versions got, with their
gaps: of more than eight closed ports, a sentence names only the first. The wording here never changes.
"""

from __future__ import annotations

import re
from functools import lru_cache

from consensus.model.findings import FindingKind, Findings, TaskFinding
from consensus.model.wait import AwaitsApps, AwaitsRoom, AwaitsWriter, Wait

_FENCED = "fenced: its traffic is paused until the leader renews the lease on its volumes"
_CHECKS = ("post_start", "startup_check", "health_check", "readiness_check")
_STAGES = {
    "it is installing Hivemind": "installing",
    "its installation failed": "install_failed",
    "it has installed Hivemind": "installed",
}


@lru_cache(maxsize=256)
def read_findings(message: str) -> Findings:
    """Return the findings in the message of a task's status from before feature level 5."""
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
    """Read a message such as ``nothing listens on 8080, 9000-9010 in web-1 yet; it listens on 80``."""
    closed = message.partition(" in ")[0].partition(" and ")[0]
    ports = tuple((int(first), int(last or first)) for first, last in re.findall(r"([0-9]+)(?:-([0-9]+))?", closed))
    _, has_others, others = message.partition("; it listens on ")
    listens_elsewhere = bool(has_others) and not message.endswith("; it listens on no TCP port")
    listening = tuple(map(int, re.findall(r"\b([0-9]{1,5})(?= only | of the node |, | and |\Z)", others)))
    if " yet; " in message:
        return TaskFinding(FindingKind.SLOW_START, ports, listening)
    return TaskFinding(FindingKind.WRONG_PORT if listens_elsewhere else FindingKind.CLOSED_PORT, ports, listening)


def read_wait(message: str) -> Wait | None:
    """Return the wait in the message of a task from before feature level 3; None if it describes none.

    The apps of `AwaitsApps` are left out, because no decision depends on them.
    """
    if not message.startswith("waits for "):
        return None
    for beginning, kind in (("waits for the end of ", AwaitsWriter), ("waits for room on ", AwaitsRoom)):
        if message.startswith(beginning):
            return kind(message.removeprefix(beginning).partition(",")[0])
    return AwaitsApps(())


def read_machine_stage(message: str) -> str:
    """Return the `MachineStage` in the message of a cloud machine from before feature level 5; "" if it has none."""
    return next((stage for beginning, stage in _STAGES.items() if message.startswith(beginning)), "")


def read_machine_failure(message: str) -> str:
    """Return the message of a failed cloud machine from before feature level 5, without what its deletion awaits."""
    return message.partition(" Not deleted yet: ")[0]


def read_domain_problems(message: str) -> dict[str, str]:
    """Return `NodeCondition.domains` for the message of a condition from before feature level 5."""
    problems: dict[str, str] = {}
    for problem in message.split("; "):
        name, colon, reason = problem.partition(": ")
        problems.setdefault(*(("", problem) if not colon or " " in name else (name, reason)))
    return problems


def read_awaited_decision(message: str) -> str | None:
    """Return `awaits` for the status of a deployment that a node before version 0.5.0 has sent."""
    decisions = {"Waiting for promotion": "promotion", "Waiting for the name of the winner": "winner"}
    return next((decision for beginning, decision in decisions.items() if message.startswith(beginning)), None)
