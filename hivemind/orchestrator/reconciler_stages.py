"""The stages of a reconciliation round, and which apps, jobs and nodes each stage must examine.

The goal is that a round's cost depends on what has changed, not on the size of the cluster. A round runs the stages in
order, each on the state produced by the earlier stages' commands. Every stage keeps its own record of what it has seen,
and no stage changes another stage's record: see `ChangedNames`.
"""

import operator
from collections.abc import Callable, Collection, Sequence, Set
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.clock_steps import ClockJumps
from consensus.commands import AnyCommand
from consensus.model.node import ConditionKind, HostPort, Node, NodeStatus, Taint
from consensus.model.task_wait_reasons import AwaitsApps
from consensus.queries.rollouts.job_dependencies import has_pending_dependencies, list_dependent_jobs
from consensus.store import secondary_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.orchestrator.alerts import failure_alerts, vulnerability_alerts
from hivemind.orchestrator.alerts.split_source_alerts import SplitSourceWatch
from hivemind.orchestrator.apps import deployment_transitions, global_apps, replicas, rolling_replacement, startup_order
from hivemind.orchestrator.apps.autoscaling import Autoscaler
from hivemind.orchestrator.apps.restart_dependents import DependentRestartPlanner
from hivemind.orchestrator.apps.secret_config_redeploys import SecretConfigRedeployPlanner
from hivemind.orchestrator.apps.stop_order import DeferredStops
from hivemind.orchestrator.changed_names import ChangedNames
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes import evacuation, feature_level, liveness, mass_loss, missing_isolation, rescheduling
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from hivemind.orchestrator.placing import placement, rebalancing
from hivemind.orchestrator.placing.rebalance_trigger import RebalanceTrigger
from hivemind.orchestrator.scheduled import jobs, pipelines, previews, runs
from hivemind.orchestrator.scheduled.backup_verifications import VerificationPlanner
from hivemind.orchestrator.scheduled.backups import BackupPlanner
from hivemind.orchestrator.scheduled.pipeline_schedules import PipelineSchedulePlanner
from hivemind.orchestrator.scheduled.schedule_rewind import ScheduleRewinder
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.preempt import list_initializing_exempt_tasks
from hivemind.orchestrator.stacks import undo_copy_expiry
from hivemind.orchestrator.stacks.queued_operations import QueuedOperationWatch
from hivemind.orchestrator.timers import Timers
from runtime.supervision.error_boundary import catch_and_report, leave_out_failing

INF = float("inf")

GLOBAL_APPS, JOBS, RUNS, ALERTS, REPLICAS, ROLLING = "global apps", "jobs", "runs", "alerts", "replicas", "rolling"
NEW_VERSIONS, IMAGE_ALERTS, FOLLOWERS = "new versions", "image alerts", "followers"
"""Names of the stages that examine only the apps and jobs that changed."""
SIZE_OF_APP = 10


class ReconcilerCall(Struct, frozen=True):
    """One pending call of a reconciler.

    A large call runs in a worker thread while the round waits for it, so the function `make`, which computes the
    commands, must read only immutable values. `size` estimates how many nodes and tasks it examines; an app counts as
    `SIZE_OF_APP` tasks.
    """

    name: str
    size: int
    make: Callable[[], Sequence[AnyCommand]]


Stage = Callable[[State, float, float], ReconcilerCall | None]
"""A function that prepares one stage's reconciler call from the state, the event loop time and Unix time.

It returns None if the stage has nothing to examine.
"""


class ReconcilerStages:
    """The reconciliation stages of one leadership term, with their caches.

    All stages start by examining the whole cluster, because the previous leader may have left work undone.

    Attributes:
        autoscaling: the autoscaler, with the measured CPU usage of its apps.
    """

    def __init__(
        self,
        observer: NodeObserver,
        config: OrchestratorConfig,
        node_metrics: Callable[[], NodeLoadAndCoordinates],
        state: State,
    ) -> None:
        self._node_metrics = node_metrics
        self._observer = observer
        self._config = config
        self._reserved = ReservedResourcesCache()
        self._nodes: Map[str, Node] = Map()
        self._changed = ChangedNames(
            (GLOBAL_APPS, JOBS, RUNS, ALERTS, REPLICAS, ROLLING, NEW_VERSIONS, IMAGE_ALERTS, FOLLOWERS)
        )
        self._data = SecretConfigRedeployPlanner()
        self._following = DependentRestartPlanner()
        self._held_global_apps, self._held_replicas = DeferredStops(), DeferredStops()
        self._waiting_restarts: list[str] = []
        self._agenda = Timers()
        self.autoscaling = Autoscaler()
        self._balance = RebalanceTrigger()
        self._backups_due = BackupPlanner()
        self._verifications = VerificationPlanner()
        self._rewinding = ScheduleRewinder()
        self._waiting = QueuedOperationWatch()
        self._splits = SplitSourceWatch()
        self._rollouts_due_at_s = INF
        self._pipelines_due_at_s = INF
        self._previews_due_at_s = INF
        self._undo_due_at_s = INF
        self._undo_judged_by: tuple[object, ...] = ()
        self._schedules = PipelineSchedulePlanner()
        self._evacuation_due_at_s = INF
        self._alerts_refreshed_s = self._alerts_rechecked_s = -INF
        self._placed_on: tuple[object, ...] | None = None
        self._spared: list[str] = []
        self._judged_by: tuple[object, object] = (state.image_scans, state.image_policies)
        self._awaited_apps: dict[tuple[str, int], AwaitsApps] = {}
        self.mark_everything_changed(state)

    def mark_apps_changed(self, apps: Set[str]) -> None:
        """Record that these apps or jobs, or their tasks, have changed."""
        self._changed.add(apps)
        self._balance.mark_apps_changed(apps)
        self.autoscaling.mark_apps_changed(apps)

    def mark_everything_changed(self, state: State) -> None:
        """Mark the whole cluster for re-examination, as after a proposal with an unknown outcome."""
        self._changed.add({*state.workload_names, *state.task_ids_by_app})
        self._balance.mark_apps_changed(state.apps.keys())
        self.autoscaling.mark_apps_changed(state.apps.keys())
        self._placed_on = None

    def list_stages(self, *, is_calm: bool = False) -> list[Stage]:
        """Return a round's stages in order: first nodes, then which replicas are desired, then where they run.

        `is_calm` omits the stages that have no work while all nodes stay ready and report no conditions.
        """
        return [
            *(
                ()
                if is_calm
                else (self._plan_node_liveness, self._plan_feature_level_raise, self._plan_mass_node_loss_response)
            ),
            self._plan_lost_task_rescheduling,
            *(() if is_calm else (self._plan_node_evacuation, self._plan_moves_off_unisolated_nodes)),
            self._plan_global_app_replicas,
            self._plan_autoscaling,
            self._plan_secret_and_config_updates,
            self._plan_dependent_app_restarts,
            self._plan_deployment_steps,
            self._plan_schedule_rewind,
            self._plan_scheduled_job_starts,
            self._plan_job_run_progress,
            self._plan_queued_operations,
            self._plan_backups_and_verifications,
            self._plan_undo_copy_expiry,
            self._plan_pipeline_runs,
            self._plan_pull_request_previews,
            self._plan_failure_alerts,
            self._plan_image_scan_alerts,
            self._plan_split_source_alerts,
            self._plan_replica_counts,
            self._plan_rolling_replacement,
            self._plan_task_placement,
            self._plan_rebalancing,
        ]

    @property
    def due_at_s(self) -> float:
        """When a stage must next run even if nothing changes, in Unix seconds."""
        return min(
            self._agenda.next_s,
            self._backups_due.due_at_s,
            self._verifications.due_at_s,
            self._rollouts_due_at_s,
            self._pipelines_due_at_s,
            self._schedules.due_at_s,
            self._previews_due_at_s,
            self._undo_due_at_s,
            self._evacuation_due_at_s,
            self._data.due_at_s,
            self._held_global_apps.due_at_s,
            self._held_replicas.due_at_s,
        )

    def list_loop_deadlines_s(self, state: State, now_s: float, wall_s: float) -> list[float]:
        """Return when rebalancing and the check for long waits must next run, in event loop time."""
        return [
            *self._balance.list_search_deadlines_s(state, now_s, wall_s),
            *self._waiting.list_deadlines_s(now_s, wall_s),
        ]

    # -- nodes

    def _plan_node_liveness(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        evidence = self._observer.collect_liveness_evidence(now_s)
        return ReconcilerCall("liveness", 0, lambda: liveness.plan_node_statuses(state, evidence, self._config))

    def _plan_feature_level_raise(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        return ReconcilerCall("features", 0, lambda: feature_level.plan_feature_level_raise(state))

    def _plan_mass_node_loss_response(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        evidence = self._observer.collect_liveness_evidence(now_s)
        return ReconcilerCall(
            "mass loss", 0, lambda: mass_loss.plan_mass_loss_alert(state, evidence, self._config, wall_s)
        )

    def _plan_lost_task_rescheduling(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        return ReconcilerCall("rescheduling", 0, lambda: rescheduling.plan(state, wall_s))

    def _plan_node_evacuation(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        self._evacuation_due_at_s = evacuation.find_next_evacuation_s(state, self._config)
        return ReconcilerCall("evacuation", 0, lambda: evacuation.plan_evacuations(state, self._config, wall_s))

    def _plan_moves_off_unisolated_nodes(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        if not any(node.condition(ConditionKind.NO_ISOLATION) for node in state.nodes.values() if node.conditions):
            return None
        node_metrics = self._node_metrics()
        return ReconcilerCall(
            "unisolated",
            len(state.nodes) + len(state.tasks),
            lambda: missing_isolation.plan_unisolated_removals(state, node_metrics),
        )

    # -- which replicas and runs are desired

    def _pop_changed_names(self, stage: str, state: State) -> frozenset[str]:
        """Return the apps and jobs that changed since `stage` last ran, or that node changes may affect."""
        if state.nodes is not self._nodes:
            self._changed.add(self._list_apps_hit_by_node_changes(state))
            self._nodes = state.nodes
        return self._changed.pop_unread(stage)

    def _list_apps_hit_by_node_changes(self, state: State) -> set[str]:
        """Return the global apps, and the apps on nodes whose reasons for evicting tasks have changed."""
        names = set(state.get_indexed_keys(secondary_indexes.APPS_BY_TRAIT, "global"))
        for node_id, node in state.nodes.items():
            before = self._nodes.get(node_id)
            if before is not node and _get_eviction_properties(node) != (
                _NO_EVICTION_REASONS if before is None else _get_eviction_properties(before)
            ):
                names |= {task.app for task in state.list_node_tasks(node_id)}
        return names

    def _plan_global_app_replicas(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        changed = self._pop_changed_names(GLOBAL_APPS, state)
        names = frozenset(name for name in changed if _is_global_app(state, name))
        names = self._held_global_apps.filter_ready_apps(state, names, wall_s)
        size = len(state.nodes) * len(names)
        return _make_call_skipping_errors(
            GLOBAL_APPS, size, "app", names, partial(global_apps.plan_global_app_nodes, state)
        )

    def _plan_autoscaling(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands("autoscaling", self.autoscaling.plan(state, now_s))

    def _plan_secret_and_config_updates(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands(
            NEW_VERSIONS, self._data.plan(state, self._pop_changed_names(NEW_VERSIONS, state), wall_s)
        )

    def _plan_dependent_app_restarts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands(FOLLOWERS, self._following.plan(state, self._pop_changed_names(FOLLOWERS, state)))

    def _plan_deployment_steps(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        if not state.changing_apps:
            self._rollouts_due_at_s = INF
            return None

        def judge(apps: Sequence[str]) -> tuple[Sequence[AnyCommand], float]:
            kept = replace(state, changing_apps=_restrict_index(state.changing_apps, apps))
            return deployment_transitions.plan_transitions_and_deadline(kept, wall_s, self._config.deploy_watch_s)

        def make() -> Sequence[AnyCommand]:
            # Only the next round reads this due time, so a worker thread may set it.
            commands, self._rollouts_due_at_s = leave_out_failing("app", state.changing_apps, judge)
            return commands

        return ReconcilerCall("rollouts", _size(state, state.changing_apps), make)

    def _plan_schedule_rewind(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands("schedules", self._rewinding.plan(state, wall_s))

    def _plan_scheduled_job_starts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        changed = self._pop_changed_names(JOBS, state).union(self._agenda.list_due(wall_s))
        waiting = {name for name in list_dependent_jobs(state, changed) if has_pending_dependencies(state.jobs[name])}
        names = frozenset(name for name in changed | waiting if name in state.jobs)
        return _make_call_skipping_errors(
            JOBS, 0, "job", names, lambda some: jobs.plan_job_commands(state, some, wall_s)
        )

    def _plan_job_run_progress(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        changed = self._pop_changed_names(RUNS, state).union(self._agenda.list_due(wall_s))
        for name in changed:
            job = state.jobs.get(name)
            due_s = INF
            with catch_and_report(f"job {name}"):
                due_s = min(
                    runs.compute_next_check_s(state, name),
                    INF if job is None else jobs.compute_next_check_s(state, job, wall_s),
                )
            self._agenda.set_timer(name, due_s)
        owners = frozenset(name for name in changed if name in state.run_ids_by_owner)
        return _make_call_skipping_errors(
            RUNS, 0, "job", owners, lambda some: runs.plan_run_attempts(state, some, wall_s)
        )

    def _plan_queued_operations(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands("waits", self._waiting.plan(state, wall_s))

    def _plan_backups_and_verifications(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands(
            "backups", [*self._backups_due.plan(state, wall_s), *self._verifications.plan(state, wall_s)]
        )

    def _plan_undo_copy_expiry(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        basis = state.kept_copies, state.live_copies, state.nodes, state.alerts, state.settings, state.databases
        is_same = bool(self._undo_judged_by) and all(map(operator.is_, basis, self._undo_judged_by, strict=True))
        if is_same and wall_s < self._undo_due_at_s:
            return None
        commands, self._undo_due_at_s = _plan_expiry_with_safe_time(undo_copy_expiry.plan_expiry, state, wall_s)
        self._undo_judged_by = () if commands else basis
        return _wrap_planned_commands("undo copies", commands)

    def _plan_pipeline_runs(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        scheduled = self._schedules.plan(state, wall_s)
        if not state.pipeline_runs:
            self._pipelines_due_at_s = INF
            return _wrap_planned_commands("pipelines", scheduled)
        commands, self._pipelines_due_at_s = pipelines.plan_pipeline_runs(state, wall_s, self._config.deploy_watch_s)
        return _wrap_planned_commands("pipelines", [*scheduled, *commands])

    def _plan_pull_request_previews(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        commands, self._previews_due_at_s = _plan_expiry_with_safe_time(previews.plan_preview_steps, state, wall_s)
        return _wrap_planned_commands("previews", commands)

    def _plan_failure_alerts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall:
        apps = self._pop_changed_names(ALERTS, state)
        refresh = now_s >= self._alerts_refreshed_s + failure_alerts.REFRESH_S
        if refresh:
            self._alerts_refreshed_s = now_s
        # Rate-limit the recheck, or each round's cost would grow with the number of failing apps.
        recheck = refresh or now_s >= self._alerts_rechecked_s + failure_alerts.RECHECK_S
        if recheck:
            self._alerts_rechecked_s = now_s
        size = _size(state, apps) + (len(state.alerts) * SIZE_OF_APP if recheck else 0)
        return ReconcilerCall(
            ALERTS,
            size,
            lambda: failure_alerts.plan_failure_alerts(state, apps, wall_s, refresh=refresh, recheck=recheck),
        )

    def _plan_split_source_alerts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        return _wrap_planned_commands("split folders", self._splits.plan(state, wall_s))

    def _plan_image_scan_alerts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        apps: Collection[str] = self._pop_changed_names(IMAGE_ALERTS, state)
        judged_by = (state.image_scans, state.image_policies)
        if judged_by[0] is not self._judged_by[0] or judged_by[1] is not self._judged_by[1]:
            self._judged_by, apps = judged_by, state.apps.keys()
        if not apps or not state.image_scans:
            return None
        return ReconcilerCall(
            IMAGE_ALERTS, len(apps), lambda: vulnerability_alerts.plan_vulnerability_alerts(state, apps, wall_s)
        )

    def _plan_replica_counts(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        changed = self._pop_changed_names(REPLICAS, state).union(replicas.list_stop_all_rollout_apps(state))
        apps = self._held_replicas.filter_ready_apps(state, changed, wall_s)
        return _make_call_skipping_errors(REPLICAS, _size(state, apps), "app", apps, partial(replicas.plan, state))

    def _plan_rolling_replacement(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        apps = self._pop_changed_names(ROLLING, state).union(
            rolling_replacement.list_rollouts_awaiting_others(state), self._waiting_restarts
        )
        self._waiting_restarts = rolling_replacement.list_apps_with_waiting_restart(state, apps)
        return _make_call_skipping_errors(
            ROLLING, _size(state, apps), "app", apps, partial(rolling_replacement.plan, state)
        )

    # -- where they run

    def _plan_task_placement(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        basis, awaited_apps = (
            placement.select_placement_inputs(state),
            _plan_unplaced_skipping_errors(state, startup_order.map_awaited_dependencies),
        )
        unchanged = (
            self._placed_on is not None
            and all(a is b for a, b in zip(basis, self._placed_on, strict=True))
            and awaited_apps == self._awaited_apps
            and all(
                task_id in state.tasks and state.is_task_initializing_data(state.tasks[task_id])
                for task_id in self._spared
            )
        )
        self._placed_on, self._awaited_apps = basis, awaited_apps
        if not unchanged:
            self._spared = _plan_unplaced_skipping_errors(state, list_initializing_exempt_tasks)
        if unchanged or not state.unplaced_task_ids:
            return None
        node_metrics = self._node_metrics()
        unplaced = len(state.unplaced_task_ids)
        apps = min(unplaced, len(state.apps) + len(state.jobs))
        size = apps * SIZE_OF_APP + unplaced + len(state.nodes) + self._reserved.count_uncached_tasks(state)
        place = partial(placement.plan, node_metrics=node_metrics, cache=self._reserved)
        return ReconcilerCall("placement", size, lambda: _plan_unplaced_skipping_errors(state, place))

    def _plan_rebalancing(self, state: State, now_s: float, wall_s: float) -> ReconcilerCall | None:
        apps = self._balance.take_apps_due_for_search(state, now_s, wall_s)
        if apps is None:
            return None
        size, node_metrics = len(state.nodes) + _size(state, apps), self._node_metrics()

        def balance(names: Sequence[str]) -> Sequence[AnyCommand]:
            return rebalancing.plan_next_move(state, names, node_metrics, self._reserved, wall_s)

        return ReconcilerCall("rebalancing", size, lambda: leave_out_failing("app", apps, balance))


def _plan_expiry_with_safe_time[Plan](
    plan: Callable[[State, float, ClockJumps], tuple[Plan, float]], state: State, wall_s: float
) -> tuple[Plan, float]:
    """Run a planner that expires objects, giving it a time that has certainly passed even if the clock is wrong.

    Return its commands and the time of its next run. While the clock is untrusted, that run is scheduled soon.
    """
    expiry_s = clock.expiry_s(wall_s)
    commands, due_s = plan(state, expiry_s, clock.get_steps())
    return commands, due_s if expiry_s == wall_s else wall_s + clock.UNTRUSTED_CLOCK_POLL_S


def _wrap_planned_commands(name: str, commands: Sequence[AnyCommand]) -> ReconcilerCall | None:
    """Wrap commands that were already planned inline, or return None if there are none.

    This is for cheap reconcilers with mutable state, which must not run in a thread.
    """
    return ReconcilerCall(name, 0, lambda: commands) if commands else None


def _make_call_skipping_errors(
    stage: str, size: int, kind: str, names: Collection[str], plan: Callable[[Sequence[str]], Sequence[AnyCommand]]
) -> ReconcilerCall | None:
    """Return the call that plans for `names`, skipping any that make `plan` raise. None if there are no names."""
    return ReconcilerCall(stage, size, lambda: leave_out_failing(kind, names, plan)) if names else None


def _plan_unplaced_skipping_errors[T](state: State, plan: Callable[[State], T]) -> T:
    """Return `plan(state)`, leaving out the unplaced tasks of any app for which it raises.

    Those tasks stay unplaced.
    """
    unplaced = state.unplaced_task_ids
    apps = {state.tasks[task_id].app for task_id in unplaced}

    def plan_for(names: Sequence[str]) -> T:
        if len(names) == len(apps):
            return plan(state)
        chosen = frozenset(names)
        task_ids = [task_id for task_id in unplaced if state.tasks[task_id].app in chosen]
        return plan(replace(state, unplaced_task_ids=_restrict_index(unplaced, task_ids)))

    return leave_out_failing("app", sorted(apps), plan_for)


def _restrict_index(keys: Map[str, None], kept: Collection[str]) -> Map[str, None]:
    """Return an index restricted to the keys in `kept`, or the same object if that is all of them."""
    return keys if len(kept) == len(keys) else Map(dict.fromkeys(kept))


def _is_global_app(state: State, name: str) -> bool:
    app = state.apps.get(name)
    return app is not None and app.spec.is_global


_EvictionReasons = tuple[bool, bool, list[Taint], tuple[HostPort, ...], dict[str, bool], str | None, bool]
_NO_EVICTION_REASONS: _EvictionReasons = (False, False, [], (), {}, None, False)


def _get_eviction_properties(node: Node) -> _EvictionReasons:
    """Return all of a node's properties that can evict tasks from it."""
    is_lost = node.status is NodeStatus.LOST
    return node.draining, node.evacuated, node.taints, node.taken_ports, node.host_paths, node.tenant, is_lost


def _size(state: State, apps: Collection[str]) -> int:
    return sum(SIZE_OF_APP + len(state.task_ids_by_app.get(app, ())) for app in apps)
