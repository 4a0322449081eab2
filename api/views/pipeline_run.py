"""API views of CI/CD pipeline runs."""

from msgspec import Struct

from api.views.log_excerpts import format_run_message
from consensus.apply.pipeline_run import explain_run_blocker, runs_of
from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.pipeline_run import CaseCounts, Commit, DeployedImage, PipelineRun, PipelineRunStatus
from consensus.queries.stacks.pipeline_queue import TenantRunSlots
from consensus.store.state import State


class RunStepItem(Struct, frozen=True):
    """A step of a run. `duration_seconds` is null while it is in progress."""

    name: str
    start_time: str
    duration_seconds: float | None


class PipelineRunItem(Struct, frozen=True, kw_only=True):
    """A run of a CI/CD pipeline.

    Attributes:
        number: the run's sequence number within its pipeline.
        reason: why it started: manual, push, schedule, rerun or rollback.
        commit_hash, commit_message, author: null until the repository has been read.
        tag: the git tag that it builds, or null if it builds a commit on a branch.
        status: pending, running, success, failed or canceled.
        step: the current step: clone, image, deploy, or the name of a command step such as build or test.
        message: why the run failed, or what it is waiting for. With the permission `logs:read`, the last lines of the
            log follow the reason of a failure.
        steps: the steps that the run has reached.
        tests: the results from the test reports, or null if there are none.
        image: the deployed image. Empty until it is deployed.
        deployment_id: null if the run created the app.
        node_id: the node that executes the run and stores its log. Null while the run is pending.
    """

    id: str
    pipeline_id: str
    namespace: str
    number: int
    reason: str
    commit_hash: str | None
    commit_message: str | None
    author: str | None
    tag: str | None
    status: str
    step: str
    message: str
    steps: list[RunStepItem]
    start_time: str
    end_time: str | None
    duration_seconds: int | None
    tests: CaseCounts | None
    image: str
    deployment_id: str | None
    node_id: str | None


def explain_pipeline_run_status(state: State, run: PipelineRun, *, shows_logs: bool) -> str:
    node = state.nodes.get(run.node_id)
    if (
        run.status is PipelineRunStatus.RUNNING
        and not run.has_begun_deployment
        and (node is None or node.status is NodeStatus.LOST)
    ):
        return (
            f"node {run.node_id} is lost;"
            f" {explain_run_blocker(state, run.namespace) or 'another node will restart the run'}"
        )
    if run.status is not PipelineRunStatus.PENDING:
        return format_run_message(run, shows_logs=shows_logs)
    if any(each.number < run.number and not each.status.ended for each in runs_of(state, run.pipeline)):
        return "waits for an earlier run"
    if reason := explain_run_blocker(state, run.namespace):
        return reason
    if not TenantRunSlots(state).may_start_run(run):
        return "waits for another run of its tenant, whose quota allows one at a time"
    return "waits for an available node"


def _make_step_items(run: PipelineRun) -> list[RunStepItem]:
    ends = [*(step.begun_at_s for step in run.steps[1:]), run.ended_at_s]
    return [
        RunStepItem(
            step.name, format_utc(step.begun_at_s), None if end_s is None else round(end_s - step.begun_at_s, 1)
        )
        for step, end_s in zip(run.steps, ends, strict=False)
    ]


def make_pipeline_run_item(state: State, run: PipelineRun, *, shows_logs: bool) -> PipelineRunItem:
    commit = Commit() if run.commit is None else run.commit
    deployed = DeployedImage(image="") if run.deployed is None else run.deployed
    return PipelineRunItem(
        id=run.id,
        pipeline_id=strip_namespace(run.pipeline),
        namespace=run.namespace,
        number=run.number,
        reason=run.reason,
        commit_hash=commit.hash or None,
        commit_message=commit.message if commit.hash else None,
        author=commit.author if commit.hash else None,
        tag=commit.tag or None,
        status=run.status.value,
        step=run.step,
        message=explain_pipeline_run_status(state, run, shows_logs=shows_logs),
        steps=_make_step_items(run),
        start_time=format_utc(run.created_at_s),
        end_time=None if run.ended_at_s is None else format_utc(run.ended_at_s),
        duration_seconds=None if run.ended_at_s is None else round(run.ended_at_s - run.created_at_s),
        tests=run.tests,
        image=deployed.image,
        deployment_id=deployed.deployment_id or None,
        node_id=run.node_id or None,
    )
