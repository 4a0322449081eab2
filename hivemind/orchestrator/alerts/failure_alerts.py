"""Raises and resolves alerts about failing apps, failed rollouts, and lost or degraded nodes.

An alert is resolved when its cause is gone. All failing replicas of an app share one alert, whose message counts them
and gives their reasons.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.app import App
from consensus.model.component_alerts import list_failing_components, make_alert_subject, split_alert_subject
from consensus.model.failure_advice import suggest_manual_start
from consensus.model.namespace import format_for_command
from consensus.model.node import ConditionKind, Node, NodeStatus
from consensus.model.overlay_network import OPEN_ROUTING_ADVICE, OPEN_ROUTING_PROBLEM, OverlayMode
from consensus.model.task import Health, Task, TaskState
from consensus.model.volume_copies import live_copy_id
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert, reconcile_alerts
from consensus.queries.apps.dependencies import find_replica_awaiting_start
from consensus.queries.network.domain_health import (
    describe_domain_problem,
    list_known_problems_in_stack,
    list_persistent_problems,
)
from consensus.queries.nodes.drain import omit_waiting_successors
from consensus.queries.nodes.forced_recovery import has_not_rejoined_since_recovery
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed, list_full_volumes
from consensus.queries.volumes.volume_groups import list_orphaned_lag_alerts
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.alerts import job_alerts
from runtime.supervision.error_boundary import collect_skipping_failures

_APP_ALERT_KINDS = (AlertKind.APP_FAILING, AlertKind.ROLLOUT_FAILED, AlertKind.DATA_LEFT_BEHIND, AlertKind.SITE_FAILING)
_ALERT_KIND_BY_CONDITION = {
    ConditionKind.ENGINE_UNAVAILABLE: AlertKind.ENGINE_UNAVAILABLE,
    ConditionKind.DISK_FULL: AlertKind.DISK_FULL,
    ConditionKind.UNREACHABLE: AlertKind.NODE_UNREACHABLE,
    ConditionKind.PORT_CLOSED: AlertKind.PORT_CLOSED,
    ConditionKind.DOMAINS_CLOSED: AlertKind.DOMAINS_CLOSED,
    ConditionKind.NO_ISOLATION: AlertKind.NO_ISOLATION,
}
_NODE_ALERT_KINDS = (AlertKind.NODE_LOST, AlertKind.PORTS_EXPOSED, *_ALERT_KIND_BY_CONDITION.values())

STEADY_S = 10.0
"""How long a restarted replica must serve before its app's alert is resolved.

Otherwise a crash loop's alert would be resolved and raised again with each restart.
"""
REFRESH_S = 5.0
"""Interval at which active alerts' messages are updated. Saves log entries when replicas fail one by one."""
RECHECK_S = 0.5
"""Minimum interval for rechecking the alerts of unchanged apps, since time alone can resolve them."""
_CRASH_LOOP_RESTARTS = 2
"""The number of restarts from which a replica's exit counts as part of a crash loop."""
_MAX_REASONS = 3


def plan_failure_alerts(
    state: State, apps: Iterable[str], wall_s: float, *, refresh: bool = True, recheck: bool = True
) -> list[RaiseAlert | ResolveAlert]:
    """Return commands that raise, update and resolve the alerts about `apps` and about all nodes.

    If `recheck` is true, also check all other apps that have an alert. If `refresh` is false, existing alerts keep
    their messages. `wall_s` is Unix time.
    """

    def plan_app(name: str) -> Iterator[RaiseAlert | ResolveAlert]:
        app = state.apps.get(name)
        failing = None if app is None else _find_failing_replicas_problem(state, app)
        if failing is None and app is not None and not _are_restarted_replicas_stable(state, app, wall_s):
            failing = _get_existing_alert_problem(state, AlertKind.APP_FAILING, name)
        failed_rollout = None if app is None else _find_failed_rollout_problem(state, app)
        yield from reconcile_alert(state, AlertKind.APP_FAILING, name, failing, wall_s, refresh=refresh)
        # An app without a working replica already has an alert, so skip the one about its site.
        is_down = failing is not None and failing.severity is Severity.CRITICAL
        site = None if app is None or is_down else _find_route_error_problem(state, app)
        yield from reconcile_alert(state, AlertKind.SITE_FAILING, name, site, wall_s, refresh=refresh)
        yield from reconcile_alert(state, AlertKind.ROLLOUT_FAILED, name, failed_rollout, wall_s, refresh=refresh)
        yield from reconcile_alert(
            state,
            AlertKind.DATA_LEFT_BEHIND,
            name,
            _find_left_behind_volumes_problem(state, name),
            wall_s,
            refresh=refresh,
        )

    unalerted = (
        app
        for app in state.list_terms(secondary_indexes.FAILING_DOMAINS_BY_APP)
        if AlertKind.SITE_FAILING.get_lifecycle_id(app) not in state.alerts
    )
    commands = collect_skipping_failures(
        "app", sorted({*apps, *unalerted, *(list_apps_with_alerts(state) if recheck else ())}), plan_app
    )
    commands += reconcile_alerts(state, _NODE_ALERT_KINDS, dict(_list_node_problems(state)), wall_s, refresh=refresh)
    # Each node resolves the alerts about its own components. Do it here for nodes that are gone.
    for node_id, part in list_failing_components(state.list_alerts(AlertKind.PART_FAILED)):
        if node_id not in state.nodes:
            commands.append(ResolveAlert(AlertKind.PART_FAILED.get_lifecycle_id(make_alert_subject(node_id, part))))
    for alert in state.list_alerts(AlertKind.NODE_PROBLEM):
        if not is_member(state, split_alert_subject(alert.topic[1])[0]):
            commands.append(ResolveAlert(alert.id))
    # Likewise for full volumes, which nobody measures while their node is unreachable.
    for volume, node_id in list_full_volumes(state):
        if is_node_lost_or_removed(state, node_id):
            commands.append(ResolveAlert(AlertKind.VOLUME_FULL.get_lifecycle_id(live_copy_id(volume, node_id))))
    commands += [ResolveAlert(alert.id) for alert in list_orphaned_lag_alerts(state)]
    return [*commands, *job_alerts.resolve_deleted_job_alerts(state)]


def list_apps_with_alerts(state: State) -> Iterator[str]:
    """Yield the names of the apps that have an alert, once per alert."""
    for kind in _APP_ALERT_KINDS:
        yield from (
            state.alerts[key].topic[1] for key in state.get_indexed_keys(secondary_indexes.ALERTS_BY_KIND, kind)
        )


def _get_existing_alert_problem(state: State, kind: AlertKind, subject: str) -> ObservedProblem | None:
    alert = state.alerts.get(kind.get_lifecycle_id(subject))
    return None if alert is None else ObservedProblem(alert.severity, alert.resource, alert.message)


def _list_node_problems(state: State) -> Iterator[tuple[tuple[AlertKind, str], ObservedProblem]]:
    """Yield the nodes' problems, keyed by (alert kind, node id).

    A lost node's conditions are omitted, because its last report is outdated.
    """
    for node in state.nodes.values():
        if node.status is NodeStatus.LOST:
            advice = "check the machine and its network"
            if has_not_rejoined_since_recovery(state, node.id):
                advice = "rejoin it as `hivemind help recovery` describes"
            message = (
                f"node {node.id} is lost: {node.status_message}; {advice}, or only if it is"
                f" permanently gone, remove it with `hivemind node rm {node.id} --force`"
            )
            yield (AlertKind.NODE_LOST, node.id), ObservedProblem(Severity.CRITICAL, f"node/{node.id}", message)
        if (exposure := _find_open_routing_problem(state, node)) is not None:
            yield (AlertKind.PORTS_EXPOSED, node.id), exposure
        if node.tasks_count_as_alive:
            # Missing support for memory limits is not a failure: deploys warn the users who set a limit.
            for condition in (each for each in node.conditions if each.kind in _ALERT_KIND_BY_CONDITION):
                is_critical = condition.kind.blocks_container_starts or condition.kind is ConditionKind.NO_ISOLATION
                severity = Severity.CRITICAL if is_critical else Severity.WARNING
                message = f"node {node.id}: {condition.message}"
                if condition.kind is ConditionKind.ENGINE_UNAVAILABLE:
                    message += "; start the engine on that machine, usually with `systemctl start docker`"
                yield (
                    (_ALERT_KIND_BY_CONDITION[condition.kind], node.id),
                    ObservedProblem(severity, f"node/{node.id}", message),
                )


def _find_open_routing_problem(state: State, node: Node) -> ObservedProblem | None:
    if node.facts.overlay is OverlayMode.OFF:
        return None
    if node.overlay is None:
        # A restarted daemon has not reported yet.
        return _get_existing_alert_problem(state, AlertKind.PORTS_EXPOSED, node.id)
    if not node.overlay.has_open_routing:
        return None
    message = f"node {node.id}: {OPEN_ROUTING_PROBLEM}; {OPEN_ROUTING_ADVICE}"
    return ObservedProblem(Severity.WARNING, f"node/{node.id}", message)


def _list_desired_tasks(state: State, app: App) -> list[Task]:
    return [task for task in state.list_app_tasks(app.name) if task.wanted]


def _find_failing_replicas_problem(state: State, app: App) -> ObservedProblem | None:
    tasks = omit_waiting_successors(state, _list_desired_tasks(state, app))
    failing = [task for task in tasks if _is_replica_failing(task)]
    if not failing:
        return None
    reasons = sorted({task.message or task.placement_message or task.health.value for task in failing})
    details = "; ".join(filter(None, [*reasons[:_MAX_REASONS], _advise_manual_start(state, app)]))
    serving = any(task.serving for task in tasks)
    return ObservedProblem(
        Severity.WARNING if serving else Severity.CRITICAL,
        f"app/{app.name}",
        f"{len(failing)} of {len(tasks)} replicas of {app.name} fail: {details}",
    )


def _advise_manual_start(state: State, app: App) -> str:
    if (task := find_replica_awaiting_start(state, app)) is None:
        return ""
    return suggest_manual_start(format_for_command(app.name, app.spec.namespace), task.message, task.status.exit_code)


def _find_route_error_problem(state: State, app: App) -> ObservedProblem | None:
    """Return the first persistent error of the app's routes, or None.

    For a pull request preview the error is only a warning, because it concerns only the pull request's author.
    """
    found = list(list_persistent_problems(state, app.name))
    if not found:
        return None
    others = len({domain for domain, _ in found}) - 1
    argument = format_for_command(app.name, app.spec.namespace)
    requests = f"hivemind app requests {argument}" + ("" if found[0][1].is_slow else " --status 5xx")
    causes = "".join(f"; {cause}" for cause in islice(list_known_problems_in_stack(state, app), _MAX_REASONS))
    message = (
        f"{describe_domain_problem(*found[0])}{f', and {others} more of its domains' if others else ''}"
        f"{causes}; see the"
        f" requests with `{requests}`, and the app's latest logs with `hivemind logs {argument} --tail 20`"
    )
    is_preview = app.spec.namespace in state.previews
    return ObservedProblem(Severity.WARNING if is_preview else Severity.CRITICAL, f"app/{app.name}", message)


def _is_replica_failing(task: Task) -> bool:
    """Return whether a replica is unhealthy, unready, crash-looping, unschedulable, or has failed to start.

    A replica that will not be restarted after a failure also counts.
    """
    status = task.status
    if task.node_id is None and not status.final:
        # A replica that waits for another app has not failed. That app has its own alert.
        return task.is_unschedulable
    if task.health in (Health.UNHEALTHY, Health.UNREADY) or status.listens_on_wrong_port or status.keeps_crashing:
        return True
    loops = status.unexpected_restarts >= _CRASH_LOOP_RESTARTS
    if status.state is TaskState.FAILED:
        return loops or status.final or status.started_at_s is None
    if status.state < TaskState.RUNNING:
        # Between two runs of a crash loop.
        return loops
    return status.state is TaskState.COMPLETED and loops and not status.final


def _are_restarted_replicas_stable(state: State, app: App, wall_s: float) -> bool:
    """Whether all restarted replicas have served for STEADY_S."""
    for task in _list_desired_tasks(state, app):
        if task.status.unexpected_restarts == 0 or task.status.final:
            continue
        if task.serving_since_s is None or wall_s - task.serving_since_s < STEADY_S:
            return False
    return True


def _find_left_behind_volumes_problem(state: State, app: str) -> ObservedProblem | None:
    """Return a problem if replicas had to leave anonymous volumes behind, or None.

    The problem lasts until a user deletes those volumes or mounts them by name.
    """
    row = state.app_volumes.get(app)
    if row is None or not row.left_behind:
        return None
    named = {mount.name for mount in state.apps[app].spec.all_volume_mounts}
    left = [state.volumes[name] for name in row.left_behind if name in state.volumes and name not in named]
    if not left:
        return None
    places = ", ".join(f"{volume.name} on {volume.node_id}" for volume in left[-_MAX_REASONS:])
    more = f" and {len(left) - _MAX_REASONS} more" if len(left) > _MAX_REASONS else ""
    message = (
        f"replicas of {app} are running without their previous data, which is still in volume {places}{more}: mount it"
        " by name to use it again, or delete it with `hivemind volume rm"
        f" {format_for_command(left[-1].name, left[-1].namespace)}`"
    )
    return ObservedProblem(Severity.WARNING, f"app/{app}", message)


def _find_failed_rollout_problem(state: State, app: App) -> ObservedProblem | None:
    deployment = state.deployments.get(app.failed_rollout)
    if deployment is None:
        return None
    message = f"deployment {deployment.id} of {app.name} failed: {deployment.message}"
    return ObservedProblem(Severity.WARNING, f"deployment/{deployment.id}", message)
