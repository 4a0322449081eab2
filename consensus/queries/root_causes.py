"""Finds the root cause of a failed deploy or build, the services that it blocked, and the alerts that it caused.

A deploy stores one failure for each service, including services that only waited for a failed migration. The root cause
is derived from these rows when they are read, so it is also known for deploys of earlier versions. All functions are
pure.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Literal

from msgspec import Struct

from consensus.model.alert import AlertKind
from consensus.model.deployment import DeploymentStatus, FailedReplica
from consensus.model.legacy_messages import is_cancellation, parse_run_failure
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline_run import CLONE, DEPLOY, IMAGE, PipelineRun, PipelineRunStatus
from consensus.model.stack_deploy import DeployFailure, ObjectChange, StackDeploy, StackDeployStatus
from consensus.queries.deploys.git_stacks import find_last_finished_run, find_stack_pipeline, list_runs_newest_first
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.store.state import State

Stage = Literal[
    "clone",
    "test",
    "build",
    "config",
    "conflict",
    "pull",
    "placement",
    "migration",
    "start",
    "health_check",
    "cancelled",
    "deploy",
]
UNSUCCESSFUL = (StackDeployStatus.ROLLING_BACK, StackDeployStatus.ROLLED_BACK, StackDeployStatus.FAILED)
_SUBJECT = re.compile(r"^(the update of \S+ [a-z ]+|(job )?\S+ fails): (\d+ of \d+ new replicas fail: )?", re.ASCII)
_DEPENDENCY = re.compile(r"(\S+), which it depends on, has (?:failed|ended): (.*)", re.DOTALL)
"""Matches the text of `describe_failed_dependency`."""
_ADVICE = re.compile(r"\. (?=If the new|Fix the cause)|; (?=`hivemind stack rollback )")
"""Matches where the leader has appended the next step to a deploy's message."""
_STAGES: tuple[tuple[Stage, re.Pattern[str]], ...] = (
    ("pull", re.compile(r"\bpull|no image")),
    ("placement", re.compile("no node fits|never will")),
    ("health_check", re.compile("health check|not healthy|unhealthy|nothing listens on|since the update")),
)
_SENTENCES: dict[Stage, str] = {
    "pull": "the image of {} is unavailable",
    "placement": "{} could not be scheduled",
    "migration": "the migration {} failed",
    "health_check": "{} is unhealthy",
    "start": "{} failed to start",
}
_STEPS: dict[str, Stage] = {CLONE: "clone", IMAGE: "build", DEPLOY: "config"}
_VARYING = re.compile(r"\d+(?:[-:./,T ]\d+){2,}|\[\d+\]|\b0x[0-9a-f]+|\b\d{10,}", re.ASCII)
"""Matches the times, process IDs and addresses in which two runs of a program differ."""
_ALERT_DELAY_S = 600.0
"""How long after a failed deploy an alert about its services still counts as a consequence."""


class RootCause(Struct, frozen=True, kw_only=True):
    """The root cause of a failed deploy or build, which is its first failure.

    Attributes:
        reason: the part of `message` that the container or the step has reported.
        details, advice: the rest of the deploy's stored message: further facts, and the next step.
        failure: the stored failure with the logs; None if no service is at fault.
    """

    stage: Stage
    service: str = ""
    message: str
    reason: str
    details: str = ""
    advice: str = ""
    failure: DeployFailure | None = None
    replica: FailedReplica | None = None
    last_lines: Sequence[str] = ()
    blocked: Sequence[str] = ()
    also_failed: Sequence[str] = ()


def find_unresolved_failure(state: State, stack: str) -> HistoryEntry | None:
    """Return the history entry of the stack's latest deploy or build if it failed.

    Return None if the latest one did not fail, or while another deploy or build is in progress.
    """
    entries = list_history_entries(state, stack)
    if not entries or (entries[-1].position is None and not _is_any_deploy_rolling_back(entries)):
        return None
    newest = next(each for each in reversed(entries) if each.position is not None)
    if isinstance(newest.row, StackDeploy) and newest.row.status in UNSUCCESSFUL:
        return newest
    if not isinstance(newest.row, PipelineRun) and not newest.row.status.is_final:
        return None
    pipeline = find_stack_pipeline(state, stack)
    run = None if pipeline is None else next(iter(list_runs_newest_first(state, pipeline)), None)
    if pipeline is None or run is None or run.status is not PipelineRunStatus.FAILED or run.deployed_by:
        return None
    if newest.row is not run and pipeline.running_commit is not None and pipeline.running_commit.is_rollback:
        return None
    return next((each for each in reversed(entries) if each.run is run), None)


def _is_any_deploy_rolling_back(entries: Sequence[HistoryEntry]) -> bool:
    return any(each.row.status is StackDeployStatus.ROLLING_BACK for each in entries)


def find_root_cause(state: State, entry: HistoryEntry) -> RootCause | None:
    """Return the root cause of a history entry; None unless its deploy or its run has failed."""
    if isinstance(entry.row, StackDeploy) and entry.row.status in UNSUCCESSFUL:
        return _find_deploy_root_cause(state, entry.row)
    return (
        _find_run_root_cause(entry.run)
        if entry.run is not None and entry.run.status is PipelineRunStatus.FAILED
        else None
    )


def _find_run_root_cause(run: PipelineRun) -> RootCause:
    first, *lines = run.message.split("\n")
    reason = first.removeprefix(f"{run.step}: ")
    failure = run.failure or parse_run_failure(run.step, reason)
    stage: Stage = failure if failure in ("build", "conflict") else _STEPS.get(run.step, "test")
    message = f"the step {run.step} failed: {reason}" if stage == "test" else reason
    return RootCause(stage=stage, message=message, reason=reason, last_lines=[each[2:] for each in lines])


def _find_deploy_root_cause(state: State, row: StackDeploy) -> RootCause:
    facts, advice, *_ = *_ADVICE.split(row.message, maxsplit=1), ""
    # The message begins with the deploy's own failures. The failures of its rollback are appended to the same list.
    own, details = list[DeployFailure](), facts
    for each in row.failures:
        if not details.startswith(each.message):
            break
        own.append(each)
        details = details.removeprefix(each.message).removeprefix("; ")
    if not own:
        replica = next((each for failure in row.failures for each in failure.replicas), None)
        return RootCause(
            stage="cancelled" if row.is_cancelled or is_cancellation(facts) else "deploy",
            message=facts,
            reason=facts,
            advice=advice,
            replica=replica,
            last_lines=() if replica is None else drop_repeated_crash_output(replica.last_lines),
        )
    names = {each.name for each in own}
    first = min(
        own,
        key=lambda each: (
            _is_dependency_failure(each),
            bool(names & _list_transitive_service_dependencies(row, each.name)),
        ),
    )
    service, reason = first.name, _SUBJECT.sub("", first.message)
    # Only the first few failures are stored, so the dependency may have none of its own.
    if found := _DEPENDENCY.search(reason):
        service, reason = found[1], found[2]
    failed = {each.name for each in own if not _is_dependency_failure(each)} - {service}
    waiting = {each.name for each in own if _is_dependency_failure(each)} | {
        each.name
        for each in row.changes
        if service in _list_transitive_service_dependencies(row, each.name)
        and not _has_passed_dependencies(state, row, each)
    }
    # A dependent service without a container has only run into its deadline.
    blocked = waiting - {service, *(each.name for each in own if each.name in failed and each.replicas)}
    stage = next((stage for stage, pattern in _STAGES if pattern.search(reason)), None)
    stage = stage or ("migration" if service in row.migrations else "start")
    replica = max(first.replicas, key=lambda each: bool(each.last_lines), default=None)
    return RootCause(
        stage=stage,
        service=service,
        message=f"{_SENTENCES[stage].format(service)}: {reason}",
        reason=reason,
        details=details,
        advice=advice,
        failure=first,
        replica=replica,
        last_lines=() if replica is None else drop_repeated_crash_output(replica.last_lines),
        blocked=sorted(blocked),
        also_failed=sorted(failed - blocked),
    )


def drop_repeated_crash_output(lines: Sequence[str]) -> list[str]:
    """Return log lines without the repeated output that a crashing container prints again after each restart."""
    keys, total = [_VARYING.sub("", line) for line in lines], len(lines)
    kept = list(lines)
    for period in range(1, total):
        start = total - period
        while start > 0 and keys[start - 1] == keys[start - 1 + period]:
            start -= 1
        # The log may begin in the middle of a run.
        is_repeated = start == 0 or start <= total - 2 * period
        if is_repeated and start + period < len(kept):
            kept = [*lines[:start], *lines[-period:]]
    return kept


def _is_dependency_failure(failure: DeployFailure) -> bool:
    return _DEPENDENCY.search(failure.message) is not None


def _list_transitive_service_dependencies(row: StackDeploy, name: str) -> set[str]:
    """Return the services on which one of the deploy's services depends, directly or through others."""
    found, unvisited = set[str](), [name]
    while unvisited:
        spec = row.objects.apps.get(unvisited.pop())
        new = {strip_namespace(each.app) for each in spec.depends_on} - found if spec is not None else set()
        found |= new
        unvisited += new
    return found


def _has_passed_dependencies(state: State, row: StackDeploy, change: ObjectChange) -> bool:
    """Return whether an app has got past its dependencies in this deploy, or did not need to."""
    if change.kind != "app" or change.change == "delete":
        return True
    if (rollout := state.deployments.get(change.deployment_id)) is not None:
        return rollout.status is DeploymentStatus.COMPLETED
    app = find_row_by_name(state, "apps", row.stack, change.name)
    if app is None:
        return change.change != "create"
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted]
    return not tasks or any(task.node_id is not None for task in tasks)


def list_alerts_caused_by_failure(state: State, entry: HistoryEntry, cause: RootCause) -> list[str]:
    """Return the ids of the raised alerts that are only consequences of this history entry's failure."""
    found = list(_list_service_alerts(state, entry.row, cause)) if isinstance(entry.row, StackDeploy) else []
    pipeline = None if entry.run is None else state.pipelines.get(entry.run.pipeline)
    if pipeline is not None and find_last_finished_run(state, pipeline) is entry.run:
        found.append(AlertKind.PIPELINE_FAILED.get_lifecycle_id(pipeline.name))
    return sorted(each for each in set(found) if each in state.alerts)


def _list_service_alerts(state: State, row: StackDeploy, cause: RootCause) -> Iterator[str]:
    for change in (*row.changes, *(row.rollback_changes or ())):
        rollout = state.deployments.get(change.deployment_id)
        if rollout is not None and rollout.app in state.apps and state.apps[rollout.app].failed_rollout == rollout.id:
            yield AlertKind.ROLLOUT_FAILED.get_lifecycle_id(rollout.app)
    # After a successful rollback, a failing service is a new problem.
    delay_s = _ALERT_DELAY_S if row.status is StackDeployStatus.FAILED else 0.0
    for name in {cause.service, *cause.blocked, *(each.name for each in row.failures)} - {""}:
        service = find_row_by_name(state, "apps", row.stack, name) or find_row_by_name(state, "jobs", row.stack, name)
        for kind in (AlertKind.APP_FAILING, AlertKind.SITE_FAILING, AlertKind.JOB_FAILED) if service else ():
            alert = state.alerts.get(kind.get_lifecycle_id(service.name))
            if alert is not None and (row.finished_at_s is None or alert.created_at_s <= row.finished_at_s + delay_s):
                yield alert.id
