"""API views of app deployments, their progress, and an app's revision history."""

from collections.abc import Iterable
from typing import Any, Literal

import msgspec
from msgspec import Struct

from api.views.container import format_optional_time
from api.views.differences import diff_struct_values
from api.views.port_wait_message import describe_port_open_deadline
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App, Revision
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment, DeploymentStatus, FailedReplica, HookRun, count_rollout_steps
from consensus.model.image import known_digest
from consensus.model.namespace import strip_namespace
from consensus.model.task_wait_reasons import AwaitsApps, format_wait_reason
from consensus.model.update_strategy import ABTesting, BlueGreen
from consensus.queries.apps.dependencies import list_unmet_dependencies
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts
from consensus.queries.apps.stop_order import may_be_running
from consensus.queries.network.domain_health import describe_domain_problem, list_deployment_problems
from consensus.queries.nodes.stranded_tasks import explain_stranded_successor
from consensus.queries.operations.operation_conflicts import (
    describe_wait_in_status,
    find_rollback_conflict,
    find_rollout_conflict,
)
from consensus.queries.rollouts.rollout_progress import (
    RolloutStepProgress,
    describe_failing_replicas,
    describe_scheduling_blocker,
    list_new_revision_replicas,
    measure_progress,
)
from consensus.store.state import State

_LONG_GRACE_PERIOD_S = 10.0

_MAX_LISTED_CHANGES = 4
_UNLISTED_FIELDS = ("image", "image_digest", "image_architectures", "replicas")
"""Fields to omit from a revision's list of changed fields.

Image changes are described separately, and the replica count can change without a new revision.
"""


class DeploymentItem(Struct, frozen=True, kw_only=True):
    """A deployment of an app."""

    id: str
    app_name: str
    namespace: str
    image: str
    image_digest: str | None
    replicas: int
    strategy: str
    status: str
    message: str
    created_at: str
    started_at: str | None
    completed_at: str | None


class HookItem(Struct, frozen=True, kw_only=True):
    """A deployment hook that has started. It has one container per attempt, whose logs contain its output."""

    name: str
    run_id: str
    status: str
    message: str
    started_at: str | None
    finished_at: str | None
    containers: list[str]


class FailedReplicaItem(Struct, frozen=True, kw_only=True):
    """A new replica that made the deployment fail.

    Attributes:
        logs: the last lines of its log; empty without the permission `logs:read`. Its node retains more of the log for
            a day.
    """

    container_id: str
    node_id: str
    message: str
    logs: str


class DeploymentDetail(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A deployment with its strategy, its hooks and its failed replicas.

    Attributes:
        reason: why the cluster started the deployment, such as ``secret db-password has version 3``. Omitted if a user
            started it.
    """

    id: str
    app_name: str
    namespace: str
    image: str
    image_digest: str | None
    replicas: int
    strategy: dict[str, Any]
    environment: dict[str, str]
    labels: dict[str, str]
    status: str
    message: str
    created_at: str
    started_at: str | None
    completed_at: str | None
    hooks: list[HookItem]
    failed_replicas: list[FailedReplicaItem] = []
    reason: str = ""


class DeploymentProgress(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of a deployment.

    Attributes:
        current_replicas: the number of replicas of the target revision that are currently serving.
        awaits: ``promotion`` or ``winner`` while the deployment waits for a user to make that decision, and otherwise
            null.
    """

    id: str
    status: str
    current_step: int
    total_steps: int
    current_replicas: int
    target_replicas: int
    message: str
    awaits: str | None
    failed_replicas: list[FailedReplicaItem] = []
    app_name: str = ""


class RevisionItem(Struct, frozen=True, kw_only=True):
    """A revision in the history of an app.

    Attributes:
        number: the revision number, starting at 1.
        summary: the changes since the previous revision, such as ``changed image to nginx:2, env.DEBUG``.
        config_versions, secret_versions: the versions of the config files and secrets that its replicas use, by name.
        spec: a body for ``PUT /apps/{name}`` that restores the revision.
    """

    number: int
    image: str
    image_digest: str | None
    created_at: str
    reason: str
    summary: str
    current: bool
    config_versions: dict[str, int]
    secret_versions: dict[str, int]
    spec: dict[str, Any]


def make_deployment_item(state: State, deployment: Deployment, now_s: float) -> DeploymentItem:
    return DeploymentItem(
        id=deployment.id,
        app_name=strip_namespace(deployment.app),
        namespace=deployment.namespace,
        image=deployment.image,
        image_digest=known_digest(deployment.image, deployment.image_digest),
        replicas=deployment.replicas,
        strategy=_strategy_to_dict(deployment)["type"],
        status=deployment.status.value,
        message=_get_status_message(state, deployment, now_s),
        created_at=format_utc(deployment.created_at_s),
        started_at=format_optional_time(deployment.started_at_s),
        completed_at=format_optional_time(deployment.completed_at_s),
    )


def _get_status_message(state: State, deployment: Deployment, now_s: float) -> str:
    """Return a progress message if the deployment is in progress, and otherwise its stored message."""
    if deployment.status is not DeploymentStatus.IN_PROGRESS:
        return deployment.message
    return deployment_message(state, state.apps.get(deployment.app), deployment, now_s)


def _make_hook_item(state: State, hook: HookRun) -> HookItem:
    run = state.runs.get(hook.run_id)
    return HookItem(
        name=hook.name,
        run_id=hook.run_id,
        status="forgotten" if run is None else run.status.value,
        message="" if run is None else run.message,
        started_at=None if run is None else format_utc(run.created_at_s),
        finished_at=None if run is None else format_optional_time(run.finished_at_s),
        containers=[] if run is None else [task.id for task in state.list_run_tasks(run)],
    )


def make_deployment_detail(state: State, deployment: Deployment, now_s: float, *, shows_logs: bool) -> DeploymentDetail:
    change = deployment.change
    return DeploymentDetail(
        id=deployment.id,
        app_name=strip_namespace(deployment.app),
        namespace=deployment.namespace,
        image=deployment.image,
        image_digest=known_digest(deployment.image, deployment.image_digest),
        replicas=deployment.replicas,
        strategy=_strategy_to_dict(deployment),
        environment=(change.spec.env if change.spec is not None else change.environment) or {},
        labels=(change.spec.labels if change.spec is not None else change.labels) or {},
        status=deployment.status.value,
        message=_get_status_message(state, deployment, now_s),
        created_at=format_utc(deployment.created_at_s),
        started_at=format_optional_time(deployment.started_at_s),
        completed_at=format_optional_time(deployment.completed_at_s),
        hooks=[_make_hook_item(state, hook) for hook in deployment.hook_runs],
        failed_replicas=describe_failed_replicas(deployment.failed_replicas, shows_logs=shows_logs),
        reason=deployment.reason,
    )


def describe_failed_replicas(replicas: Iterable[FailedReplica], *, shows_logs: bool) -> list[FailedReplicaItem]:
    return [
        FailedReplicaItem(
            container_id=replica.container_id,
            node_id=replica.node_id,
            message=replica.message,
            logs="".join(f"{line}\n" for line in replica.last_lines) if shows_logs else "",
        )
        for replica in replicas
    ]


def _strategy_to_dict(deployment: Deployment) -> dict[str, Any]:
    strategy: dict[str, Any] = msgspec.to_builtins(deployment.strategy)
    return strategy


def make_deployment_progress(
    state: State, deployment: Deployment, now_s: float, *, shows_logs: bool
) -> DeploymentProgress:
    app = state.apps.get(deployment.app)
    pending = deployment.status is DeploymentStatus.PENDING
    replicas = deployment.replicas if app is None or not pending else app.spec.replicas
    back = deployment.status in (DeploymentStatus.ROLLING_BACK, DeploymentStatus.ROLLED_BACK)
    message, awaits = _describe_progress_and_decision(state, app, deployment, now_s)
    return DeploymentProgress(
        id=deployment.id,
        status=deployment.status.value,
        current_step=deployment.step,
        total_steps=count_rollout_steps(deployment.strategy, replicas) if pending else deployment.total_steps,
        current_replicas=_count_serving_target_replicas(state, deployment),
        target_replicas=deployment.previous_replicas if back else deployment.replicas,
        message=message,
        awaits=awaits,
        app_name=strip_namespace(deployment.app),
        failed_replicas=describe_failed_replicas(deployment.failed_replicas, shows_logs=shows_logs),
    )


def _count_serving_target_replicas(state: State, deployment: Deployment) -> int:
    back = deployment.status in (DeploymentStatus.ROLLING_BACK, DeploymentStatus.ROLLED_BACK)
    revisions = (deployment.old_revision,) if back else deployment.new_revisions
    return sum(state.serves(task) and task.revision in revisions for task in state.list_app_tasks(deployment.app))


def deployment_message(state: State, app: App | None, deployment: Deployment, now_s: float) -> str:
    """Describe the progress of a deployment, and anything that delays it."""
    return _describe_progress_and_decision(state, app, deployment, now_s)[0]


def _describe_progress_and_decision(
    state: State, app: App | None, deployment: Deployment, now_s: float
) -> tuple[str, str | None]:
    """Return a deployment's progress message, and the user decision that it is waiting for, if any."""
    if deployment.status is DeploymentStatus.PENDING:
        return "Not executed yet", None
    if deployment.status is DeploymentStatus.COMPLETED:
        return "Deployment completed", None
    if app is not None and app.rollout == deployment.id and (claim := find_rollback_conflict(state, app)) is not None:
        return f"{deployment.message}; {describe_wait_in_status(state, claim)}", None
    if app is None or deployment.status is not DeploymentStatus.IN_PROGRESS:
        return deployment.message, None
    step = describe_rollout_step(state, app, deployment, measure_progress(state, app, deployment, now_s))
    return step.message, step.decision


class RolloutStep(Struct, frozen=True):
    """What a deployment in progress is doing.

    Attributes:
        phase: whether it starts or watches its new replicas; None for anything else.
        decision: the user decision that it is waiting for.
    """

    activity: str
    phase: Literal["starting", "watching"] | None = None
    obstacle: str = ""
    decision: str | None = None

    @property
    def message(self) -> str:
        return f"{self.activity}; {self.obstacle}" if self.obstacle else self.activity


def describe_rollout_step(state: State, app: App, deployment: Deployment, seen: RolloutStepProgress) -> RolloutStep:
    strategy = deployment.strategy
    if deployment.step == 0 and (claim := find_rollout_conflict(state, deployment)) is not None:
        return RolloutStep(describe_wait_in_status(state, claim))
    if deployment.step == 0 or (deployment.promoted and deployment.find_hook_run_id("post") is not None):
        return RolloutStep(deployment.message)
    counts = f"{seen.counted} of {seen.wanted} new replicas ready"
    if deployment.is_stopping_all:
        return RolloutStep("Stopping the old replicas", obstacle=explain_stranded_successor(state, app, deployment))
    if seen.counted < seen.wanted:
        hindered = describe_scheduling_blocker(state, app, deployment, seen) or _explain_unready_replicas(
            state, app, deployment, seen
        )
        if not hindered and (awaited := list_unmet_dependencies(state, app.name, deployment.new_revision)):
            # If old replicas stop first, no new replica exists yet to report that it is waiting for dependencies.
            hindered = format_wait_reason(AwaitsApps(tuple(awaited)), app.name)
        hindered = hindered or _describe_slow_stopping_replica(state, app)
        hindered = hindered or explain_stranded_successor(state, app, deployment)
        return RolloutStep(f"Deploying new containers: {counts}", phase="starting", obstacle=hindered)
    if deployment.promoted:
        errors = next((describe_domain_problem(*each) for each in list_deployment_problems(state, deployment)), "")
        return RolloutStep(f"Watching all replicas: {counts}", phase="watching", obstacle=errors)
    if strategy.manual and deployment.approved_step < deployment.step:
        if isinstance(strategy, ABTesting):
            return RolloutStep(f"Waiting for the name of the winner: {counts}", decision="winner")
        return RolloutStep(f"Waiting for promotion: {counts}", decision="promotion")
    if isinstance(strategy, BlueGreen):
        return RolloutStep(f"Switching traffic: {counts}")
    return RolloutStep(f"Watching the new replicas: {counts}", phase="watching")


def _describe_slow_stopping_replica(state: State, app: App) -> str:
    """Describe a stopping replica that has a long grace period, or return "" if there is none."""
    for task in state.list_app_tasks(app.name):
        spec = state.resolve_task_spec(task)
        if not task.wanted and may_be_running(state, task) and spec.stop_grace_period_s > _LONG_GRACE_PERIOD_S:
            return f"the old {task.name} is stopping, which may take {spec.stop_grace_period} (stop_grace_period)"
    return ""


def _explain_unready_replicas(state: State, app: App, deployment: Deployment, seen: RolloutStepProgress) -> str:
    """Explain why new replicas are not serving yet.

    If replicas have not opened their ports, report only the newest such replica.
    """
    tasks = [] if seen.failing else list_new_revision_replicas(state, app, deployment)
    for task in sorted(tasks, key=lambda task: -task.created_at_s):
        if wait := describe_port_open_deadline(state, task):
            return task.message + wait
    return describe_failing_replicas(state, app, deployment)


def make_revision_item(state: State, app: App, entry: Revision) -> RevisionItem:
    spec = state.specs[app.name, entry.revision]
    body = msgspec.to_builtins(to_user_facing_spec(state, spec))
    if spec.is_global:
        # A global app runs one replica per node, so its spec must not set a replica count.
        body.pop("replicas", None)
    return RevisionItem(
        number=entry.number,
        image=spec.image,
        image_digest=known_digest(spec.image, spec.image_digest),
        created_at=format_utc(entry.created_at_s),
        reason=entry.reason,
        summary=_summarise_revision_changes(state, app, entry),
        config_versions=_map_secret_or_config_versions(spec, "config_files"),
        secret_versions=_map_secret_or_config_versions(spec, "secrets"),
        current=entry == app.history[-1],
        spec=body,
    )


def _map_secret_or_config_versions(spec: AppSpec, table: str) -> dict[str, int]:
    return {
        strip_namespace(mount.name): mount.used_version
        for mount in list_secret_or_config_mounts(spec, table)
        if mount.used_version
    }


def _summarise_revision_changes(state: State, app: App, entry: Revision) -> str:
    """Summarize the changes that produced a revision.

    The image is the only value that is shown, because other values may be secret.
    """
    earlier = app.history[: app.history.index(entry)]
    if not earlier:
        return "first deploy" if entry.number == 1 else "oldest revision that is kept"
    before, spec = (state.specs[app.name, each.revision] for each in (earlier[-1], entry))
    names = []
    if before.image != spec.image:
        names.append(f"image to {spec.image}")
    elif before.image_digest != spec.image_digest:
        names.append(f"image to another build of {spec.image}")
    for table, noun in (("config_files", "config file"), ("secrets", "secret")):
        old, new = _map_secret_or_config_versions(before, table), _map_secret_or_config_versions(spec, table)
        names += [f"{noun} {name} to version {new[name]}" for name in new if old.get(name, new[name]) != new[name]]
    fields = diff_struct_values(to_user_facing_spec(state, before), to_user_facing_spec(state, spec))
    names += [each.field for each in fields if each.field not in _UNLISTED_FIELDS]
    if len(names) > _MAX_LISTED_CHANGES:
        names[_MAX_LISTED_CHANGES - 1 :] = [f"{len(names) - _MAX_LISTED_CHANGES + 1} more fields"]
    text = f"changed {', '.join(names)}" if names else "no setting changed"
    return f"rollback: {text}" if entry.reason.endswith(" rolled back") else text
