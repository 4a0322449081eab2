"""Assigns CI/CD pipeline runs to nodes, and ends a run once its app's deployment has succeeded or failed.

A pipeline has one run at a time, so that its deployments happen in order. If a run's node is lost, another node
restarts the run with the same commit.
"""

from collections import Counter
from collections.abc import Iterator

from consensus.apply.pipeline_run import docker_nodes, explain_run_blocker, runs_of
from consensus.commands import AssignPipelineRun, EndPipelineRun
from consensus.model.app import App
from consensus.model.deployment import DeploymentStatus
from consensus.model.node import NodeStatus
from consensus.model.pipeline import PipelineDeployment
from consensus.model.pipeline_run import PipelineRun
from consensus.model.sizes_and_durations import duration_s
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.rollouts.first_start import explain_failed_first_start, find_monitoring_end_s
from consensus.queries.rollouts.rollout_deadline import find_first_start_deadline_s
from consensus.queries.stacks.pipeline_queue import TenantRunSlots
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from runtime.builds.placement import choose_builders
from runtime.supervision.error_boundary import catch_and_report

RUNS_PER_NODE = 2
"""Maximum concurrent runs per node. Builds use all resources that they can get, and apps run there too."""
MAX_ATTEMPTS = 3
WAIT_S = 600.0
"""How long a run waits for a capable node after the last one was lost."""
_NEVER = float("inf")

_Decision = AssignPipelineRun | EndPipelineRun


def plan_pipeline_runs(state: State, wall_s: float, watch_s: float = 0.0) -> tuple[list[_Decision], float]:
    """Return the commands for pipeline runs, and when to plan again if nothing changes.

    Times are Unix seconds. `watch_s` is how long the replicas of a new app must keep running.
    """
    commands: list[_Decision] = []
    due_s = _NEVER
    busy = Counter(run.node_id for run in state.pipeline_runs.values() if not run.status.ended and run.node_id)
    previewing = {
        run.node_id for run in _list_oldest_unfinished_runs(state) if run.node_id and _is_preview_run(state, run)
    }
    turns = TenantRunSlots(state)
    for run in _list_oldest_unfinished_runs(state):
        with catch_and_report(f"pipeline {run.pipeline}"):
            if run.has_begun_deployment:
                end, at_s = _end_run_if_deployment_ended(state, run, wall_s, watch_s)
                due_s = min(due_s, at_s)
                commands += [] if end is None else [end]
            elif run.node_id and not _is_node_lost(state, run.node_id):
                end, at_s = _end_run_if_timed_out(state, run, wall_s)
                due_s = min(due_s, at_s)
                commands += [] if end is None else [end]
            else:
                if run.attempt >= MAX_ATTEMPTS:
                    reason = f"{MAX_ATTEMPTS} nodes were lost during this run, the last one was {run.node_id}"
                    commands.append(EndPipelineRun(run_id=run.id, attempt=run.attempt, reason=reason))
                    continue
                node_id = _choose_node(state, run, busy, previewing) if turns.may_start_run(run) else ""
                if node_id:
                    busy[node_id] += 1
                    previewing |= {node_id} if _is_preview_run(state, run) else set()
                    turns.occupy_slot(run)
                    commands.append(AssignPipelineRun(run_id=run.id, node_id=node_id))
                elif reason := explain_run_blocker(state, run.namespace):
                    # A run that has started waits until its timeout, because its node may come back.
                    until_s = _run_timeout_at_s(state, run) if run.attempt else _no_node_deadline_s(state, run)
                    due_s = min(due_s, until_s)
                    if wall_s >= until_s:
                        commands.append(_make_end_run_command(run, reason))
    return commands, due_s


def _list_oldest_unfinished_runs(state: State) -> Iterator[PipelineRun]:
    """Yield the oldest unfinished run of each pipeline."""
    first: dict[str, PipelineRun] = {}
    for run in state.pipeline_runs.values():
        if not run.status.ended and (run.pipeline not in first or run.number < first[run.pipeline].number):
            first[run.pipeline] = run
    yield from sorted(first.values(), key=lambda run: (run.created_at_s, run.id))


def _end_run_if_timed_out(state: State, run: PipelineRun, wall_s: float) -> tuple[EndPipelineRun | None, float]:
    """Return (command, next check time) for a run's timeout. The command is None until the run has timed out."""
    late_at_s = _run_timeout_at_s(state, run)
    if wall_s < late_at_s:
        return None, late_at_s
    timeout = state.pipelines[run.pipeline].spec.run_config.timeout
    reason = f"{run.step}: the run timed out after {timeout}"
    deploy = find_deploy_in_progress(state, run.namespace)
    if deploy is not None and deploy.source.run_id == run.id:
        reason += f"; deploy {deploy.number} continues, and `hivemind stack wait {run.namespace}` watches it"
    return _make_end_run_command(run, reason), _NEVER


def _run_timeout_at_s(state: State, run: PipelineRun) -> float:
    return run.steps[0].begun_at_s + duration_s(state.pipelines[run.pipeline].spec.run_config.timeout)


def _no_node_deadline_s(state: State, run: PipelineRun) -> float:
    """Return when to fail a run that no node can execute.

    A run waits indefinitely for nodes that are only in maintenance or draining.
    """
    docker = docker_nodes(state, run.namespace)
    if any(node.status is NodeStatus.READY and node.obstacle is None for node in docker):
        return _NEVER
    since_s = [max(node.status_since_s, *(each.since_s for each in node.conditions), 0.0) for node in docker]
    return max(run.created_at_s, *since_s, 0.0) + WAIT_S


def _is_node_lost(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is None or node.status in (NodeStatus.LOST, NodeStatus.LEFT)


def _is_preview_run(state: State, run: PipelineRun) -> bool:
    pipeline = state.pipelines.get(run.pipeline)
    return pipeline is not None and pipeline.preview_of is not None


def _choose_node(state: State, run: PipelineRun, busy: Counter[str], previewing: set[str]) -> str:
    """Choose the node with the pipeline's cache, or else the one with the fewest runs. Return "" if all are busy.

    `previewing` holds the nodes that are running a pull request preview. Those nodes get no second preview run, so that
    production runs need not wait.
    """
    closed = previewing if _is_preview_run(state, run) else set()
    builders = choose_builders(docker_nodes(state, run.namespace))
    able = [node.id for node in builders if busy[node.id] < RUNS_PER_NODE and node.id not in closed]
    with_cache = ""
    if state.pipelines[run.pipeline].spec.cache_config.paths:
        with_cache = next((each.node_id for each in reversed(runs_of(state, run.pipeline)) if each.node_id), "")
    return min(able, key=lambda node_id: (node_id != with_cache, busy[node_id], node_id), default="")


def _end_run_if_deployment_ended(
    state: State, run: PipelineRun, wall_s: float, watch_s: float
) -> tuple[EndPipelineRun | None, float]:
    """Return (command, next check time) for a run in its deploy step.

    The command ends the run, and is None until the deployment has succeeded or failed.
    """
    pipeline = state.pipelines[run.pipeline]
    if run.deployed is not None and run.deployed.deployment_id:
        deployment = state.deployments.get(run.deployed.deployment_id)
        if deployment is None:
            return _make_end_run_command(run, f"deployment {run.deployed.deployment_id} was deleted"), _NEVER
        if not deployment.status.finished:
            return None, _NEVER
        if deployment.status is DeploymentStatus.COMPLETED:
            return _make_end_run_command(run), _NEVER
        reason = deployment.message or "no reason is known"
        return _make_end_run_command(
            run, f"deploy: deployment {deployment.id} is {deployment.status}: {reason}"
        ), _NEVER
    app = state.apps.get(find_or_make_row_key(make_namespace_lookup(state, "apps"), pipeline.namespace, pipeline.app))
    if app is None:
        return _make_end_run_command(run, f"deploy: app {pipeline.app!r} was deleted"), _NEVER
    strategy = (pipeline.spec.deployment_config or PipelineDeployment()).strategy
    return _check_new_app_start(
        state, run, app, find_first_start_deadline_s(state, app, wall_s, strategy), wall_s, watch_s
    )


def _check_new_app_start(
    state: State, run: PipelineRun, app: App, deadline_s: float, wall_s: float, watch_s: float
) -> tuple[EndPipelineRun | None, float]:
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted]
    serving = sum(state.serves(state.with_service_health(task)) for task in tasks)
    if why := explain_failed_first_start(state, app):
        return _make_end_run_command(run, f"deploy: {why}"), _NEVER
    if serving >= app.spec.replicas:
        proven_at_s = find_monitoring_end_s(state, app, wall_s, watch_s)
        return (_make_end_run_command(run), _NEVER) if wall_s >= proven_at_s else (None, proven_at_s)
    if wall_s < deadline_s:
        return None, deadline_s
    message = next((f": {task.message}" for task in tasks if task.message), "")
    return _make_end_run_command(
        run, f"deploy: {serving} of {app.spec.replicas} replicas of app {app.name!r} serve{message}"
    ), _NEVER


def _make_end_run_command(run: PipelineRun, reason: str = "") -> EndPipelineRun:
    return EndPipelineRun(run_id=run.id, attempt=run.attempt, reason=reason)
