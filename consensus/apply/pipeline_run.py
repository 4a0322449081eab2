"""Applies commands for the runs of CI/CD pipelines: starting, assigning, advancing and ending them.

Each pipeline has at most one running run; the others are pending or have ended.
"""

from typing import cast

from msgspec import UNSET
from msgspec.structs import replace

from consensus.apply import alert, app, deployed_commit, deployment, name_resolution, ownership
from consensus.apply.draft import Draft
from consensus.apply.stack_checkpoint import delete_checkpoint_if_unneeded
from consensus.commands import (
    AdvancePipelineRun,
    AssignPipelineRun,
    CancelPipelineRun,
    CreateDeployment,
    DeployApp,
    DeployPipelineRun,
    EndPipelineNotice,
    EndPipelineRun,
    RerunPipeline,
)
from consensus.log.feature_levels import OWNERS, STACK_STATES
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import AppSpec
from consensus.model.cluster import REHEARSAL
from consensus.model.deployment import Change
from consensus.model.event import EventType
from consensus.model.host_access import host_access, is_delegated_to_ordinary_users
from consensus.model.namespace import format_for_command
from consensus.model.node import Node, NodeStatus
from consensus.model.pipeline import Pipeline, PipelineDeployment
from consensus.model.pipeline_run import (
    CLONE,
    DEPLOY,
    IMAGE,
    BuiltImage,
    Commit,
    DeployedImage,
    PipelineNotice,
    PipelineRun,
    PipelineRunStatus,
    StartedStep,
)
from consensus.model.pipeline_stack import DeployedCommit
from consensus.model.restore import Restore
from consensus.model.secret import SecretAccess
from consensus.model.stack_deploy import StackDeployStatus
from consensus.outcomes import AnyOutcome, Done, Recorded, Refusal, RunStarted, conflict, not_found
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import has_node_privileges, list_node_privileges
from consensus.queries.stacks.stack_drift import fingerprint_stack_objects
from consensus.queries.stacks.stack_history import find_next_history_position, is_failed_build
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key, find_row_key
from consensus.store.state import State

MAX_WAITING_RUNS = 20
USER_RUN_REASONS = ("manual", "rerun", "rollback")
"""The `reason` values of runs that a user started."""
_END_EVENTS = {
    PipelineRunStatus.SUCCESS: EventType.PIPELINE_RUN_SUCCEEDED,
    PipelineRunStatus.FAILED: EventType.PIPELINE_RUN_FAILED,
    PipelineRunStatus.CANCELED: EventType.PIPELINE_RUN_CANCELED,
}


def docker_nodes(state: State, namespace: str) -> list[Node]:
    """Return the nodes that can run the pipelines of `namespace`, including currently unreachable ones."""
    owner = state.find_required_tenant_label(namespace)
    return [
        node for node in state.nodes.values() if node.facts.engine == "docker" and node.is_dedicated_to_tenant(owner)
    ]


def explain_run_blocker(state: State, namespace: str) -> str:
    """Return why no pipeline run in `namespace` can start now, or "" if one can."""
    owner, docker = state.find_required_tenant_label(namespace), docker_nodes(state, namespace)
    if not docker and owner:
        return f"pipelines of tenant {owner!r} run on its own nodes, and none of them has a Docker engine"
    if not docker:
        return "pipelines run on nodes with a Docker engine, and this cluster has none"
    if not any(node.status is NodeStatus.READY for node in docker):
        return "no node with a Docker engine is ready"
    if not any(node.schedulable for node in docker):
        return (
            "no node with a Docker engine takes new containers:"
            f" {'; '.join(sorted(map(_explain_node_unschedulable, docker)))}"
        )
    return ""


def _explain_node_unschedulable(node: Node) -> str:
    """Return why the node accepts no new containers."""
    obstacle = node.obstacle
    if node.status is not NodeStatus.READY:
        why = f"is {node.status}"
    elif obstacle is not None:
        why = obstacle.message
    else:
        why = "drains" if node.draining else "is in maintenance"
    return f"{node.id} {why}"


def runs_of(state: State, pipeline: str) -> list[PipelineRun]:
    """Return a pipeline's runs, oldest first."""
    runs = (state.pipeline_runs[key] for key in state.find(secondary_indexes.RUNS_BY_PIPELINE, pipeline))
    return sorted(runs, key=lambda run: run.number)


def queue_run(draft: Draft, pipeline: Pipeline, reason: str, commit: Commit | None = None) -> RunStarted | Refusal:
    """Queue a new run.

    If no node can execute it, a user's request is refused immediately, while a run for a push or a schedule waits.
    """
    if draft.state.is_restore_rehearsal:
        return conflict(f"pipelines are suspended: {REHEARSAL}")
    if draft.state.is_namespace_suspended(pipeline.namespace):
        return conflict(f"the tenant of namespace {pipeline.namespace!r} is suspended")
    missing = explain_run_blocker(draft.state, pipeline.namespace) if reason in USER_RUN_REASONS else ""
    if missing:
        return conflict(missing)
    runs = runs_of(draft.state, pipeline.name)
    ended = [run for run in runs if run.status.ended]
    if len(runs) - len(ended) > MAX_WAITING_RUNS:
        return conflict(f"{MAX_WAITING_RUNS} runs of pipeline {pipeline.name!r} wait already")
    if pipeline.spec.stack_config is not None and draft.state.feature_level >= STACK_STATES:
        # Prune failed builds first, so that they do not displace the logs and commits of successful deploys.
        rows = list_deploys(draft.state, pipeline.namespace)
        good = {row.source.run_id for row in rows if row.status is StackDeployStatus.SUCCEEDED}
        ended.sort(key=lambda run: run.id in good or bool(run.deployed_by))
    for old in ended[: max(0, len(runs) + 1 - pipeline.spec.run_config.history)]:
        draft.delete(PipelineRun, old.id)
    run = PipelineRun(
        id=f"run-{draft.generate_id()}",
        pipeline=pipeline.name,
        namespace=pipeline.namespace,
        number=pipeline.next_number,
        reason=reason,
        created_at_s=draft.time_s,
        created_index=draft.moment_index,
        commit=commit,
    )
    draft.put(run)
    draft.put(replace(pipeline, next_number=run.number + 1))
    _emit_run_event(draft, EventType.PIPELINE_RUN_STARTED, run)
    return RunStarted(run_id=run.id, task_ids=[])


def _emit_run_event(draft: Draft, event_type: EventType, run: PipelineRun) -> None:
    about = {"pipeline": run.pipeline, "run_id": run.id, "number": run.number, "status": run.status}
    draft.emit_event(event_type, [f"pipeline/{run.pipeline}"], **about, message=run.message)


def _store_run_and_notify(draft: Draft, run: PipelineRun) -> None:
    """Store `run`. If it has just started or ended, queue notifications for the webhook and the commit status."""
    before = draft.state.pipeline_runs[run.id]
    draft.put(run)
    if _get_notification_stage(run) > _get_notification_stage(before):
        spec, commit = draft.state.pipelines[run.pipeline].spec, run.commit or Commit()
        for target, is_due in (
            ("webhook_url", spec.webhook_url),
            ("status_config", spec.status_config and commit.hash),
        ):
            if is_due:
                draft.put(PipelineNotice(id=f"{run.id}.{target}", target=target, run=run))


def _get_notification_stage(run: PipelineRun) -> int:
    """Return 0 until the run's commit is known, 1 while it runs, and 2 once it has ended.

    A run that ended without ever getting a node stays at 0.
    """
    if run.status.ended:
        return 2 if run.node_id else 0
    return int(run.status is PipelineRunStatus.RUNNING and run.commit is not None and bool(run.commit.hash))


def delete_delivered_notification(draft: Draft, command: EndPipelineNotice) -> AnyOutcome:
    """Delete a delivered notification, unless the run's status has changed since and must be sent again."""
    notice = draft.state.pipeline_notices.get(command.id)
    if notice is not None and notice.run.status is command.status:
        draft.delete(PipelineNotice, notice.id)
    return Done()


def end_with_status(draft: Draft, run: PipelineRun, status: PipelineRunStatus, message: str) -> Done:
    ended = replace(run, status=status, message=message, ended_at_s=draft.time_s, ended_index=draft.moment_index)
    if _needs_stack_history_entry(draft.state, ended):
        ended = replace(ended, position=find_next_history_position(draft.state, run.namespace))
    _store_run_and_notify(draft, ended)
    _emit_run_event(draft, _END_EVENTS[status], ended)
    # No alert for a broken pull request: its author sees the commit status.
    if status is PipelineRunStatus.FAILED and draft.state.pipelines[run.pipeline].preview_of is None:
        _raise_pipeline_failed_alert(draft, ended)
    elif status is PipelineRunStatus.SUCCESS:
        resolve_pipeline_failed_alert(draft, run.pipeline)
        _record_stack_commit(draft, ended)
        ownership.drop_unneeded_node_privileges(draft, draft.state.pipelines[run.pipeline])
    # A settings change may have repaired the run's deploy before its node reported the end.
    deployed_commit.resolve_failed_run_if_deployed(draft, run.namespace)
    return Done()


def _needs_stack_history_entry(state: State, run: PipelineRun) -> bool:
    """Return whether an ended run gets its own entry in a stack's history.

    That is so for a failed build without a deploy.
    """
    if state.feature_level < STACK_STATES or state.pipelines[run.pipeline].spec.stack_config is None:
        return False
    return is_failed_build(run) and all(row.source.run_id != run.id for row in list_deploys(state, run.namespace))


def redeploy_after_recovery(draft: Draft, row: Restore) -> None:
    """After disaster recovery, redeploy the last deployed commit if the recovery point had an older one.

    No user chose to roll back to that older code. If the run cannot start, the stack's status explains how to redeploy.
    """
    pipeline = find_stack_pipeline(draft.state, row.stack)
    if (
        pipeline is not None
        and (deployed := find_commit_deployed_since(draft.state, pipeline, row.source.at_s)) is not None
    ):
        installed = pipeline.installed
        if installed is not None and installed.commit.hash != deployed.commit.hash:
            queue_run(draft, pipeline, "rollback" if deployed.is_rollback else "rerun", deployed.commit)


def find_commit_deployed_since(state: State, pipeline: Pipeline, at_s: float) -> DeployedCommit | None:
    """Return the commit that a pipeline run deployed after `at_s`.

    Return None if the stack or its settings have changed since that deploy.
    """
    good = [row for row in list_deploys(state, pipeline.namespace) if row.status is StackDeployStatus.SUCCEEDED]
    deployed = pipeline.deployed
    if deployed is None or not good or good[-1].source.commit != deployed.commit.hash:
        return None
    return deployed if deployed.at_s > at_s and not pipeline.last_update.is_after(deployed.moment) else None


def _record_stack_commit(draft: Draft, run: PipelineRun) -> None:
    """Record the commit that a successful run has deployed, if its pipeline deploys a stack."""
    pipeline = draft.state.pipelines[run.pipeline]
    if pipeline.spec.stack_config is None or run.commit is None:
        return
    objects, installed = fingerprint_stack_objects(draft.state, pipeline.namespace), pipeline.installed
    current = find_current_deploy(draft.state, pipeline.namespace)
    own = [row.number for row in list_deploys(draft.state, pipeline.namespace) if row.source.run_id == run.id]
    if installed is None or current is None or not own:
        installed = None
    elif current.number in own and not current.restore:
        # Use the deploy's fingerprints, so that a manual change between its end and the run's end counts as drift.
        objects, installed = installed.objects, None
    deployed = DeployedCommit(
        commit=run.commit,
        is_rollback=run.reason == "rollback",
        at_s=draft.time_s,
        index=draft.moment_index or UNSET,
        objects=objects,
    )
    draft.put(replace(pipeline, deployed=deployed, installed=installed))
    delete_checkpoint_if_unneeded(draft, pipeline.namespace)


def _raise_pipeline_failed_alert(draft: Draft, run: PipelineRun) -> None:
    name = run.pipeline
    message = f"run {run.number} of pipeline {name}: {run.message.partition(chr(10))[0]}"
    alert.raise_alert_of_kind(draft, AlertKind.PIPELINE_FAILED, name, Severity.WARNING, f"pipeline/{name}", message)


def resolve_pipeline_failed_alert(draft: Draft, pipeline: str) -> None:
    alert.resolve_alert_of_kind(draft, AlertKind.PIPELINE_FAILED, pipeline)


def assign_run_to_node(draft: Draft, command: AssignPipelineRun) -> AnyOutcome:
    run = draft.state.pipeline_runs.get(command.run_id)
    if run is None or run.status.ended or run.has_begun_deployment:
        return conflict(f"run {command.run_id!r} needs no node")
    if stop := owner_authorization.explain_stopped_delegate(draft.state, "pipeline", run.pipeline, draft.time_s):
        return end_with_status(draft, run, PipelineRunStatus.FAILED, stop)
    home, pipeline = make_namespace_lookup(draft.state, "secrets"), draft.state.pipelines[run.pipeline]
    for secret in sorted({*pipeline.spec.secrets.values()}):
        if key := find_row_key(home, pipeline.secret_namespace, secret):
            draft.put(SecretAccess(secret=key, at_s=draft.time_s))
    _store_run_and_notify(
        draft,
        replace(
            run,
            status=PipelineRunStatus.RUNNING,
            node_id=command.node_id,
            attempt=run.attempt + 1,
            steps=[StartedStep(CLONE, draft.time_s)],
            tests=None,
        ),
    )
    return Done()


def _find_active_run_or_refuse(draft: Draft, run_id: str, attempt: int) -> PipelineRun | Refusal:
    run = draft.state.pipeline_runs.get(run_id)
    if run is None:
        return not_found("run", run_id)
    if run.status.ended:
        return conflict(f"run {run_id!r} has ended")
    if run.attempt != attempt:
        return conflict(f"run {run_id!r} was given to node {run.node_id}")
    return run


def advance_run_step(draft: Draft, command: AdvancePipelineRun) -> AnyOutcome:
    run = _find_active_run_or_refuse(draft, command.run_id, command.attempt)
    if isinstance(run, Refusal):
        return run
    if refusal := _check_owner_permissions(draft, run, command.step):
        return refusal
    if command.commit is not None and run.commit is None:
        pipeline = draft.state.pipelines[run.pipeline]
        draft.put(replace(pipeline, newest=command.commit.tag or command.commit.hash))
    run = _advance_to_step(draft, run, command.step)
    _store_run_and_notify(draft, replace(run, commit=command.commit or run.commit, tests=command.tests or run.tests))
    return Done()


def _check_owner_permissions(draft: Draft, run: PipelineRun, step: str) -> Refusal | None:
    """Return a refusal if the pipeline's owner lacks the permissions for `step`."""
    state, pipeline = draft.state, draft.state.pipelines[run.pipeline]
    if stop := owner_authorization.explain_stopped_delegate(state, "pipeline", run.pipeline, draft.time_s):
        return conflict(stop)
    if (
        step == IMAGE
        and state.feature_level >= OWNERS
        and not owner_authorization.may_use_node_privileges(state, pipeline, draft.time_s)
    ):
        image = pipeline.make_image_name(run.commit or Commit())
        if reason := owner_authorization.explain_privileged_image_name(state, pipeline.namespace, image):
            return conflict(f"{reason}: {_format_privilege_hint(pipeline)}")
    return None


def _format_privilege_hint(pipeline: Pipeline) -> str:
    name = format_for_command(pipeline.name, pipeline.namespace)
    return f"an admin can give the pipeline that power with `hivemind owner set pipeline {name} --node-power`"


def _advance_to_step(draft: Draft, run: PipelineRun, step: str) -> PipelineRun:
    """Return `run` advanced to `step`."""
    return run if run.step == step else replace(run, steps=[*run.steps, StartedStep(step, draft.time_s)])


def deploy(draft: Draft, command: DeployPipelineRun) -> AnyOutcome:
    run = _find_active_run_or_refuse(draft, command.run_id, command.attempt)
    if isinstance(run, Refusal):
        return run
    if run.deployed is not None:
        # The node has proposed the command again, because the response was lost.
        return Done()
    if refusal := _check_owner_permissions(draft, run, DEPLOY):
        return refusal
    pipeline = draft.state.pipelines[run.pipeline]
    config = pipeline.spec.deployment_config or PipelineDeployment()
    key = find_or_make_row_key(make_namespace_lookup(draft.state, "apps"), pipeline.namespace, pipeline.app)
    if key in draft.state.apps:
        spec = draft.state.apps[key].spec
        outcome = _check_node_privileges(draft, pipeline, spec) or _deploy_to_existing_app(
            draft, key, config, command.image
        )
    else:
        outcome = _deploy_new_app(draft, pipeline, config, command.image)
    if isinstance(outcome, Refusal):
        return outcome
    if pipeline.author_rights == "namespaces" and key in draft.state.apps:
        draft.put_app(replace(draft.state.apps[key], confined=True))
    deployment_id = outcome.deployment_id if isinstance(outcome, Recorded) else ""
    deployed = DeployedImage(image=command.image.name, digest=command.image.digest, deployment_id=deployment_id)
    draft.put(replace(_advance_to_step(draft, run, DEPLOY), deployed=deployed))
    return Done()


def _check_node_privileges(draft: Draft, pipeline: Pipeline, spec: AppSpec) -> Refusal | None:
    """Return a refusal if the app has privileged access to its node, and the pipeline may not use that."""
    if draft.state.feature_level >= OWNERS:
        if not has_node_privileges(draft.state, spec) or owner_authorization.may_use_node_privileges(
            draft.state, pipeline, draft.time_s
        ):
            return None
        access = ", ".join(sorted(list_node_privileges(draft.state, spec)))
        return conflict(f"app {spec.name!r} has access to its node ({access}): {_format_privilege_hint(pipeline)}")
    powers = () if pipeline.author_rights == "nodes" or is_delegated_to_ordinary_users(spec) else host_access(spec)
    if not powers:
        return None
    return conflict(
        f"app {spec.name!r} has access to its node ({', '.join(powers)}): an admin must save the pipeline, or give the"
        " app the label hivemind.delegated=true"
    )


def _deploy_to_existing_app(draft: Draft, key: str, config: PipelineDeployment, image: BuiltImage) -> AnyOutcome:
    change = Change(
        image=image.name,
        image_digest=image.digest,
        image_architectures=image.architectures,
        replicas=config.replicas,
        labels={"environment": config.environment} if config.environment else None,
    )
    return deployment.create(draft, CreateDeployment(app=key, change=change, strategy=config.strategy, execute=True))


def _deploy_new_app(draft: Draft, pipeline: Pipeline, config: PipelineDeployment, image: BuiltImage) -> AnyOutcome:
    spec = AppSpec(
        name=pipeline.app,
        namespace=pipeline.namespace,
        image=image.name,
        image_digest=image.digest,
        image_architectures=image.architectures,
        replicas=config.replicas or 1,
        labels={"environment": config.environment} if config.environment else {},
        update_strategy=config.strategy,
    )
    named = name_resolution.resolve_names(draft, DeployApp(spec))
    return named if isinstance(named, Refusal) else app.create_app(draft, cast("DeployApp", named))


def end(draft: Draft, command: EndPipelineRun) -> AnyOutcome:
    run = _find_active_run_or_refuse(draft, command.run_id, command.attempt)
    if isinstance(run, Refusal):
        return run
    status = PipelineRunStatus.FAILED if command.reason else PipelineRunStatus.SUCCESS
    return end_with_status(draft, replace(run, failure=command.failure), status, command.reason)


def cancel(draft: Draft, command: CancelPipelineRun) -> AnyOutcome:
    run = draft.state.pipeline_runs.get(command.run_id)
    if run is None:
        return not_found("run", command.run_id)
    if run.status.ended:
        return conflict(f"run {run.id!r} has ended: {run.status}")
    return end_with_status(draft, run, PipelineRunStatus.CANCELED, command.message)


def rerun(draft: Draft, command: RerunPipeline) -> AnyOutcome:
    run = draft.state.pipeline_runs.get(command.run_id)
    if run is None:
        return not_found("run", command.run_id)
    if not run.status.ended:
        return conflict(f"run {run.id!r} has not ended yet: it is {run.status}")
    return queue_run(draft, draft.state.pipelines[run.pipeline], "rerun", run.commit)
