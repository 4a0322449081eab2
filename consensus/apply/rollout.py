"""Implements a deployment's effects on its app: the specs, the history, and which replicas get traffic.

The command handlers for deployments are in `deployment`. Both those handlers and the handlers for apps use this module.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from consensus.apply import pre_update_snapshot, rolled_back_images
from consensus.apply.deployment_hook import begin_hook, stop_hooks
from consensus.apply.draft import Draft
from consensus.apply.secret_version_pins import pin_versions, unpin_live_updated_mounts
from consensus.apply.service import create_app_services, delete_unused_services
from consensus.apply.task import mark_for_removal, mark_migration_app_failed, restore_completion
from consensus.apply.volume import create_missing_volumes
from consensus.log.feature_levels import (
    ENDING_APPS,
    MEASURED_STATES,
    PUBLISH_MODES,
    RETURNS_TO_STANDBY,
    ROLLBACK_SHARES,
    STACK_SETTINGS,
    STACK_STATES,
    WHOLE_DEPLOYS,
)
from consensus.model.app import App, Revision, Standby
from consensus.model.app_spec import STACK_LABEL, AppSpec, Port
from consensus.model.deployment import Change, Deployment, DeploymentStatus, RevisionReplicaCount, count_rollout_steps
from consensus.model.event import EventType
from consensus.model.image import image_fields
from consensus.model.job_run import JobRunStatus
from consensus.model.update_strategy import ABTesting, BaseStrategy, BlueGreen, Canary, RollingUpdate, Simple, Strategy
from consensus.queries.apps.awaited_ports import routes_to_new_port
from consensus.queries.apps.dependencies import is_one_shot
from consensus.queries.apps.dependency_restarts import record_dependency_versions
from consensus.queries.deploys.stack_state import has_one_shot_succeeded
from consensus.queries.operations.migrations import must_not_rerun_after_abort, reruns_only_on_request
from consensus.queries.operations.operation_conflicts import find_rollout_conflict
from consensus.queries.rollouts.singleton_services import must_stop_before_replacement
from consensus.store.anonymous_volumes import list_inherited_mounts
from consensus.store.state import State

MAX_HISTORY_REVISIONS = 20
"""Maximum number of revisions in an app's history. Their specs are kept too."""

_IN_PLACE_FIELDS = (
    "replicas",
    "resolve_image",
    "update_strategy",
    "min_available",
    "reschedule_after",
    "depends_on",
    "rebalance",
    "autoscale",
    "routes",
    "image_volumes",
    "endpoint_mode",
    "virtual_services",
    "service_links",
    "image_updates",
    "without_copy",
)
"""The fields of a spec that can change without replacing replicas."""
_WITH_LIVE_PINS = ("secrets", "configs", "init_containers", "sidecars")
"""The spec fields that can hold secret and config versions which change without replacing replicas."""


def compute_target_spec(app: App, deployment: Deployment) -> AppSpec:
    """Return the app's spec after the deployment: a whole new spec, or the current one with the changes applied."""
    change, versions = deployment.change, deployment.data_versions
    if change.spec is not None:
        # A rollback to an earlier revision keeps that revision's pinned versions.
        return pin_versions(replace(change.spec, replicas=deployment.replicas), versions)
    spec = replace(app.spec, replicas=deployment.replicas)
    if change.image is not None:
        spec = replace(spec, **image_fields(change))
    if change.environment is not None:
        spec = replace(spec, env={**spec.env, **change.environment})
    if change.labels is not None:
        spec = replace(spec, labels={**spec.labels, **change.labels})
    return pin_versions(spec, versions, renew=True, by_user=not deployment.reason)


def compute_new_revision_specs(app: App, deployment: Deployment) -> list[AppSpec]:
    """Return the specs of the deployment's new revisions: one, or one per variant of an A/B test."""
    target = compute_target_spec(app, deployment)
    if isinstance(deployment.strategy, ABTesting):
        return [replace(target, **image_fields(variant)) for variant in deployment.strategy.variants]
    return [target]


def are_replicas_compatible(state: State, one: AppSpec, other: AppSpec) -> bool:
    """Whether replicas of one spec are also valid replicas of the other."""
    same = {name: getattr(one, name) for name in _IN_PLACE_FIELDS}
    if (state.feature_level >= PUBLISH_MODES and _differ_only_in_port_publishing(state, one.ports, other.ports)) or (
        state.feature_level >= STACK_SETTINGS and _differ_only_in_route_ports(state, one, other)
    ):
        same["ports"] = one.ports
    return unpin_live_updated_mounts(one) == unpin_live_updated_mounts(replace(other, **same))


def can_update_in_place(state: State, before: AppSpec, after: AppSpec) -> bool:
    """Return whether the spec can change in place, without replacing the replicas.

    Moving a route to another port needs new replicas, so that the route keeps using the old port until they listen on
    the new one.
    """
    return are_replicas_compatible(state, before, after) and not (
        state.feature_level >= MEASURED_STATES and routes_to_new_port(before, after)
    )


def _differ_only_in_route_ports(state: State, one: AppSpec, other: AppSpec) -> bool:
    """Return whether a stack service's ports differ only by ports that its routes added implicitly.

    This is harmless only on Docker nodes, whose containers are reachable on all ports. The process engine assigns each
    port at startup.
    """
    if one.ports == other.ports or STACK_LABEL not in one.labels:
        return False
    routed = set(map(Port, one.routed_ports ^ other.routed_ports))
    if [port for port in one.ports if port not in routed] != [port for port in other.ports if port not in routed]:
        return False
    nodes = (state.nodes.get(task.node_id) for task in state.list_app_tasks(one.name) if task.node_id)
    return all(node is not None and node.facts.engine == "docker" for node in nodes)


def _differ_only_in_port_publishing(state: State, before: Sequence[Port], after: Sequence[Port]) -> bool:
    """Return whether the ports differ only in how the nodes publish them, which containers cannot see."""
    moves = state.feature_level >= WHOLE_DEPLOYS
    return len(before) == len(after) and all(
        old == new or (old.unpublished_copy == new.unpublished_copy and (moves or old.host_port == new.host_port))
        for old, new in zip(before, after, strict=True)
    )


def is_in_monitoring_phase(state: State, deployment: Deployment) -> bool:
    """Return whether the rollout is done and only being monitored, so that it may end early for a new deployment."""
    if state.feature_level < MEASURED_STATES or deployment.status is not DeploymentStatus.IN_PROGRESS:
        return False
    hooks = deployment.strategy.hooks
    if hooks is not None and hooks.post is not None and "post" not in deployment.skipped_hooks:
        run_id = deployment.find_hook_run_id("post")
        run = None if run_id is None else state.runs.get(run_id)
        if run_id is None or (run is not None and run.status is not JobRunStatus.SUCCEEDED):
            return False
    return deployment.promoted


def put_deployment(draft: Draft, deployment: Deployment, **changes: Any) -> Deployment:
    """Store `deployment` with `changes` and a new version number."""
    deployment = replace(deployment, version=deployment.version + 1, **changes)
    draft.put_deployment(deployment)
    draft.touched_apps.add(deployment.app)
    return deployment


def begin_deployment(draft: Draft, app: App, deployment: Deployment) -> Deployment:
    """Start a deployment with its pre hook, or else its first step. The app keeps its spec until promotion."""
    deployment = replace(_with_target_image(app, deployment), replicas=_compute_target_replicas(app, deployment))
    specs = compute_new_revision_specs(app, deployment)
    same = len(specs) == 1 and can_update_in_place(draft.state, app.spec, specs[0])
    if deployment.reason and deployment.change == Change() and reruns_only_on_request(draft.state, app):
        # A finished one-shot only needs the new secret and config versions for its next run. Drop the hooks, which
        # would be part of a run.
        deployment, same = replace(deployment, strategy=RollingUpdate()), True
    requested = deployment.strategy
    if not same and must_fall_back_to_rolling_update(draft.state, app, specs[0], requested):
        deployment = replace(deployment, strategy=_as_rolling_update(requested))
    if draft.state.feature_level >= ENDING_APPS and isinstance(deployment.strategy, RollingUpdate | Simple):
        deployment = replace(deployment, one_shot=is_one_shot(draft.state, app, specs[0]))
    strategy = deployment.strategy
    if (
        not same
        and isinstance(strategy, RollingUpdate)
        and must_stop_before_replacement(draft.state, app, specs[0], strategy)
    ):
        # Store the order, because it must also hold for a rollback, when the replica that it was inferred from is gone.
        deployment = replace(deployment, strategy=replace(strategy, order="stop-first"))
    hooks = deployment.strategy.hooks
    is_migration = hooks is not None and hooks.pre is not None and not deployment.reason
    if app.standby is not None and not same and _can_reuse_standby(draft, app, deployment, specs[0]):
        revisions: tuple[int, ...] = (app.standby.revision,)
        deployment = replace(deployment, forgiven=_retire_broken_replicas(draft, app, app.standby.revision))
        app = replace(app, standby=Standby(app.standby.revision, deployment.replicas))
    else:
        app = retire_standby_replicas(draft, app)
        revisions = (app.revision,) if same else tuple(draft.put_spec(spec) for spec in specs)
        if not same and not is_migration:
            _request_pre_update_snapshots(draft, app, deployment, specs, revisions)
    if is_migration:
        _request_pre_update_snapshots(draft, app, deployment, specs, revisions, hook=deployment.id)
    for spec in specs:
        # The volumes must exist before the first replica is placed. Otherwise each node would create its own.
        create_missing_volumes(draft, spec)
    rolled_back_images.record_digests_if_reverting(draft, app, specs[0])
    app = record_dependency_versions(draft.state, app, specs[0], starts=not same)
    app = replace(app, rollout=deployment.id, data_versions=deployment.data_versions)
    draft.put_app(app)
    deployment = put_deployment(
        draft,
        deployment,
        status=DeploymentStatus.IN_PROGRESS,
        started_at_s=draft.time_s,
        started_index=draft.moment_index,
        step_at_s=draft.time_s,
        old_revision=app.revision,
        new_revisions=revisions,
        in_place=same,
        previous_replicas=app.spec.replicas,
        steps=count_rollout_steps(deployment.strategy, app.spec.replicas),
        message="",
    )
    emit_deployment_event(draft, EventType.DEPLOYMENT_STARTED, deployment)
    if requested.manual and not deployment.strategy.manual:
        message = "the new replicas need the anonymous volumes of the old ones; promote the deployment to replace these"
        return put_deployment(draft, deployment, status=DeploymentStatus.PAUSED, message=message)
    if hooks is not None and hooks.pre is not None:
        return put_deployment(draft, begin_hook(draft, app, deployment, "pre"), message="the pre hook runs")
    if find_rollout_conflict(draft.state, deployment) is not None:
        # Stay before the first step. The leader starts it once the conflicting operation has ended.
        return deployment
    return start_first_step(draft, app, deployment)


def _request_pre_update_snapshots(
    draft: Draft, app: App, deployment: Deployment, specs: list[AppSpec], revisions: tuple[int, ...], *, hook: str = ""
) -> None:
    """Request pre-update snapshots of the app's volumes.

    Automatic deployments for new secrets and configs request no new snapshots.
    """
    list_volumes = (
        pre_update_snapshot.list_pre_hook_snapshot_volumes if hook else pre_update_snapshot.list_volumes_to_snapshot
    )
    volumes = list_volumes(draft.state, app, specs)
    earlier = (draft.state.specs[app.name, entry.revision] for entry in app.history)
    is_repair = bool(volumes) and (
        bool(app.failed_rollout) or any(are_replicas_compatible(draft.state, spec, specs[0]) for spec in earlier)
    )
    for volume in volumes:
        if deployment.reason:
            pre_update_snapshot.add_revisions_to_pending_snapshot(draft, volume, app, revisions)
        else:
            pre_update_snapshot.request_snapshot(draft, volume, app, revisions, is_repair=is_repair, hook=hook)


def must_fall_back_to_rolling_update(state: State, app: App, spec: AppSpec, strategy: Strategy) -> bool:
    """Return whether `strategy` must be replaced by a rolling update.

    That is the case if the strategy would run old and new replicas at the same time, but the new replicas must inherit
    the old replicas' anonymous volumes.
    """
    is_single = app.spec.replicas == 1 and not app.spec.is_global
    runs_beside = isinstance(strategy, BlueGreen) or (isinstance(strategy, Canary) and is_single)
    return runs_beside and bool(list_inherited_mounts(state, app.name, spec))


def _as_rolling_update(strategy: Strategy) -> RollingUpdate:
    """Return a rolling update with the checks and hooks of `strategy`, for replicas that inherit their data.

    The time for which a canary would be watched becomes the new replica's monitoring period.
    """
    common = {name: getattr(strategy, name) for name in BaseStrategy.__struct_fields__}
    common["progress_deadline"] = f"{strategy.progress_deadline_s:f}s"
    return RollingUpdate(**common, monitor=f"{strategy.step_pause_s:f}s" if strategy.step_pause_s else None)


def _can_reuse_standby(draft: Draft, app: App, deployment: Deployment, spec: AppSpec) -> bool:
    """Return whether this blue-green deployment of `spec` can reuse the standby replicas of the previous deployment."""
    if not isinstance(deployment.strategy, BlueGreen) or draft.state.feature_level < RETURNS_TO_STANDBY:
        return False
    standby = app.standby
    if standby is None or standby.until_s is None or standby.until_s <= draft.time_s:
        return False
    stored = draft.state.specs[app.name, standby.revision]
    return replace(stored, replicas=spec.replicas) == spec


def _retire_broken_replicas(draft: Draft, app: App, revision: int) -> int:
    """Remove the failing replicas of `revision` that are not serving, so that they are replaced.

    Return the number of replicas that have failed before but are serving now. The deployment must not count those as
    its own failures.
    """
    failing = [task for task in draft.state.list_app_tasks(app.name) if task.revision == revision and task.failing]
    for task in failing:
        if not task.serving:
            mark_for_removal(draft, task)
    return sum(task.serving for task in failing)


def _compute_target_replicas(app: App, deployment: Deployment) -> int:
    """Return the replica count after the deployment.

    The current count stays if the change does not set one, or if the app is autoscaled both before and after.
    """
    change, target = deployment.change, compute_target_spec(app, deployment)
    autoscaled = target.autoscale is not None and app.spec.autoscale is not None
    unchanged = change.replicas is None and (change.spec is None or autoscaled)
    return target.sized(app.spec.replicas if unchanged else deployment.replicas).replicas


def _with_target_image(app: App, deployment: Deployment) -> Deployment:
    """Return `deployment` with the image of its new spec. An A/B test gets its winner's image later."""
    if isinstance(deployment.strategy, ABTesting):
        return deployment
    target = compute_target_spec(app, deployment)
    return replace(deployment, image=target.image, image_digest=target.image_digest)


def start_first_step(draft: Draft, app: App, deployment: Deployment) -> Deployment:
    """Begin the first step. A change that needs no new replicas is promoted at once."""
    if isinstance(deployment.strategy, BlueGreen) and not deployment.in_place:
        draft.put_app(replace(app, standby=Standby(deployment.new_revision, deployment.replicas)))
    deployment = put_deployment(draft, deployment, step=1, step_at_s=draft.time_s, message="")
    if deployment.in_place:
        deployment = promote_spec(draft, app, deployment)
    emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
    return deployment


def retire_standby_replicas(draft: Draft, app: App) -> App:
    """Remove the standby replicas in this same log entry, so that they do not briefly receive requests."""
    if app.standby is None:
        return app
    revision, app = app.standby.revision, replace(app, standby=None)
    for task in draft.state.list_app_tasks(app.name):
        if task.revision == revision:
            mark_for_removal(draft, task)
    draft.put_app(app)
    draft.delete_unused_specs(app.name, [revision])
    return app


def promote_spec(draft: Draft, app: App, deployment: Deployment) -> Deployment:
    """Promote the new spec to be the app's spec. In a blue-green deployment, this also switches the traffic."""
    new, old = deployment.new_revision, app.revision
    spec = draft.state.specs[app.name, new]
    standby = None
    if isinstance(deployment.strategy, BlueGreen) and not deployment.in_place and deployment.strategy.keep_old_s > 0:
        standby = Standby(old, app.spec.replicas, draft.time_s + deployment.strategy.keep_old_s)
    if deployment.in_place:
        target = compute_target_spec(app, deployment)
        spec = replace(spec, **{name: getattr(target, name) for name in (*_IN_PLACE_FIELDS, *_WITH_LIVE_PINS, "ports")})
    app = replace(app, standby=standby)
    reason = f"{deployment.id}: {deployment.reason or spec.image}"
    before = set_app_spec_with_history(draft, app, spec.sized(deployment.replicas), new, reason)
    return put_deployment(
        draft,
        deployment,
        promoted=True,
        step_at_s=draft.time_s,
        step=deployment.total_steps,
        old_revision=before,
    )


def set_app_spec_with_history(draft: Draft, app: App, spec: AppSpec, revision: int, reason: str) -> int:
    """Make `spec`, which is stored under `revision`, the app's spec, and add it to the history.

    If `revision` is the app's current revision, the replicas keep running: `spec` replaces the old spec under that
    revision, and the old spec is stored under a new revision that has no replicas.

    Returns:
        The revision of the old spec.
    """
    history, before = app.history, app.revision
    stored = draft.state.specs[app.name, revision]
    changed_in_place = revision == app.revision and stored != replace(spec, replicas=stored.replicas)
    if changed_in_place:
        before = draft.put_spec(stored)
        draft.replace_stored_spec(revision, spec)
        history = tuple(replace(entry, revision=before) if entry.revision == revision else entry for entry in history)
    if changed_in_place or revision != app.revision:
        number = history[-1].number + 1 if history else 1
        history = (*history, Revision(number, revision, draft.time_s, reason))
    forgotten, history = history[:-MAX_HISTORY_REVISIONS], history[-MAX_HISTORY_REVISIONS:]
    previous, previous_services = app.revision, app.service_names
    app = replace(app, spec=spec, revision=revision, updated_at_s=draft.time_s, history=history)
    draft.put_app(app)
    create_app_services(draft, app)
    if app.service_names != previous_services:
        delete_unused_services(draft, previous_services, app.name)
    draft.delete_unused_specs(app.name, [entry.revision for entry in forgotten])
    draft.emit_event(
        EventType.SERVICE_UPDATED,
        [f"service/{app.service_name}", f"app/{app.name}"],
        name=app.service_name,
        app=app.name,
        previous_revision=previous,
        revision=revision,
    )
    return before


def begin_rollback(draft: Draft, app: App, deployment: Deployment, reason: str) -> Deployment:
    """Start rolling back to the old revision. If its replicas are still on standby, they get traffic at once."""
    stop_hooks(draft, deployment, reason)
    if draft.state.feature_level >= ROLLBACK_SHARES:
        serving = Counter(
            task.revision for task in draft.state.list_app_tasks(app.name) if draft.state.takes_traffic(task)
        )
        deployment = replace(
            deployment, serving_at_rollback=tuple(RevisionReplicaCount(*each) for each in sorted(serving.items()))
        )
    specs = draft.state.specs
    restored = specs[app.name, deployment.old_revision] if deployment.promoted else app.spec
    rolled_back_images.record_rollback(draft, (specs[app.name, each] for each in deployment.new_revisions), restored)
    if not deployment.promoted:
        if app.standby is not None:
            app = replace(app, standby=Standby(app.standby.revision, 0, 0.0))
        draft.put_app(replace(app, rollout=deployment.id))
        is_recorded = draft.state.feature_level >= STACK_STATES and app.spec.namespace in draft.state.stack_states
        if is_recorded and not deployment.in_place:
            if has_one_shot_succeeded(draft.state, app):
                restore_completion(draft, app)
            elif deployment.one_shot and must_not_rerun_after_abort(draft.state, app):
                mark_migration_app_failed(draft, app)
        return _mark_rolling_back(draft, deployment, reason)
    old = deployment.old_revision
    standby = Standby(deployment.new_revision, 0, 0.0) if _can_standby_take_over(draft, app, deployment) else None
    spec = draft.state.specs[app.name, old]
    spec = spec.sized(_replicas_after_rollback(app, deployment, spec))
    create_missing_volumes(draft, spec)
    app = replace(app, rollout=deployment.id, standby=standby)
    deployment = _mark_rolling_back(draft, deployment, reason)
    same = deployment.new_revision == app.revision and are_replicas_compatible(draft.state, app.spec, spec)
    set_app_spec_with_history(draft, app, spec, app.revision if same else old, f"{deployment.id} rolled back")
    return deployment


def _can_standby_take_over(draft: Draft, app: App, deployment: Deployment) -> bool:
    """Return whether the old replicas on standby can take over immediately.

    The number of serving standby replicas must reach either the number of serving new replicas, or the replica count
    from before the deployment.
    """
    if app.standby is None or app.standby.revision != deployment.old_revision:
        return False
    serving = Counter(task.revision for task in draft.state.list_app_tasks(app.name) if draft.state.serves(task))
    return serving[app.standby.revision] >= min(serving[app.revision], deployment.previous_replicas)


def _replicas_after_rollback(app: App, deployment: Deployment, spec: AppSpec) -> int:
    """Return the replica count after a rollback, keeping any count that a user or autoscaling has set since."""
    autoscaled = spec.autoscale is not None and app.spec.autoscale is not None
    scaled_since = app.spec.replicas != deployment.replicas
    return app.spec.replicas if autoscaled or scaled_since or spec.is_global else deployment.previous_replicas


def _mark_rolling_back(draft: Draft, deployment: Deployment, reason: str) -> Deployment:
    return put_deployment(
        draft,
        deployment,
        status=DeploymentStatus.ROLLING_BACK,
        step_at_s=draft.time_s,
        completed_at_s=None,
        message=reason,
    )


def finish(draft: Draft, app: App, deployment: Deployment, status: DeploymentStatus, message: str) -> Deployment:
    """End the deployment, so that the app can have another one, and delete the specs that only it needed."""
    deployment = put_deployment(draft, deployment, status=status, completed_at_s=draft.time_s, message=message)
    good = status is DeploymentStatus.COMPLETED
    draft.put_app(replace(app, rollout="", failed_rollout="" if good else app.failed_rollout))
    draft.delete_unused_specs(app.name, [deployment.old_revision, *deployment.new_revisions])
    return deployment


def scale_app_during_deployment(draft: Draft, app: App, replicas: int) -> None:
    """Scale an app during its deployment. The new count also applies after the deployment or its rollback."""
    deployment = draft.state.find_active_deployment(app)
    if deployment is not None:
        put_deployment(draft, deployment, replicas=replicas, previous_replicas=replicas)
    standby = app.standby
    # The standby replicas are scaled, too, because they must be able to take over at once.
    if standby is not None and (standby.until_s is None or standby.until_s > draft.time_s):
        draft.put_app(replace(app, standby=replace(standby, replicas=replicas)))


def apply_spec_without_rollout(draft: Draft, app: App, deployment: Deployment) -> None:
    """Give an app without replicas its new spec, without hooks, snapshots or an automatic rollback."""
    spec = compute_target_spec(app, deployment).sized(deployment.replicas)
    revision, app = draft.put_spec(spec), replace(app, data_versions=deployment.data_versions)
    create_missing_volumes(draft, spec)
    # Otherwise an automatic image update would repeat the migration that the restore has undone.
    rolled_back_images.record_digests_if_reverting(draft, app, spec)
    before = set_app_spec_with_history(
        draft, record_dependency_versions(draft.state, app, spec), spec, revision, f"restored: {spec.image}"
    )
    done = replace(deployment, started_at_s=draft.time_s, old_revision=before, new_revisions=(revision,), promoted=True)
    done = finish(draft, draft.state.apps[app.name], done, DeploymentStatus.COMPLETED, "restored with its data")
    emit_deployment_event(draft, EventType.DEPLOYMENT_COMPLETED, done)


def abandon_deployments(draft: Draft, app: App, message: str) -> None:
    """End the deployments of an app that has no replicas, keeping its current spec."""
    running = draft.state.find_active_deployment(app)
    fail_unfinished_deployments(draft, app, message)
    draft.put_app(replace(retire_standby_replicas(draft, app), rollout="", failed_rollout=""))
    if running is not None:
        abandoned = (draft.before.specs.get((app.name, each)) for each in running.new_revisions)
        rolled_back_images.record_rollback(draft, filter(None, abandoned), app.spec)
        draft.delete_unused_specs(app.name, [running.old_revision, *running.new_revisions])


def fail_unfinished_deployments(draft: Draft, app: App, message: str = "the app was deleted") -> None:
    """Fail all unfinished deployments of an app."""
    for deployment in draft.state.list_deployments(app.name):
        if not deployment.status.finished:
            stop_hooks(draft, deployment, message)
            failed = put_deployment(
                draft, deployment, status=DeploymentStatus.FAILED, completed_at_s=draft.time_s, message=message
            )
            emit_deployment_event(draft, EventType.DEPLOYMENT_FAILED, failed)


def emit_deployment_event(draft: Draft, event_type: EventType, deployment: Deployment, **more: Any) -> None:
    about = {
        "id": deployment.id,
        "deployment_id": deployment.id,
        "app": deployment.app,
        "app_name": deployment.app,
        "status": deployment.status.value,
        "current_step": deployment.step,
        "total_steps": deployment.total_steps,
        "message": deployment.message,
    }
    draft.emit_event(event_type, [f"deployment/{deployment.id}", f"app/{deployment.app}"], **{**about, **more})
