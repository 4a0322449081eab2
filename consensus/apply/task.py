"""Applies task commands: creation, placement on nodes, status reports from nodes, and removal.

A task is the cluster's record of one replica of an app, or of one attempt of a job.
"""

from typing import Any

from msgspec.structs import replace

from consensus.apply import host_path_home, job_run, migration_records, secret_config_versions
from consensus.apply.draft import Draft
from consensus.apply.replica_slots import choose_free_slots
from consensus.apply.volume import bind_unbound_volumes
from consensus.commands import CreateTasks, Placement, PlaceTasks, RemoveTasks, ReportTasks, RescheduleTasks
from consensus.log.feature_levels import AWAITED_REPLICAS, HOST_PATH_HOMES, NAMES_PER_NAMESPACE, PATIENT_ROLLOUTS
from consensus.model.app import App, ObservedPorts
from consensus.model.devices import choose_devices
from consensus.model.event import EventType
from consensus.model.migration_record import MigrationRun, MigrationTarget
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.task import DesiredState, Health, Task, TaskState, TaskStatus
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.apps.dependencies import replaces_lost_with_old_revision, will_never_serve
from consensus.queries.apps.devices import map_devices_to_tasks
from consensus.queries.apps.expected_ports import collect_declared_ports
from consensus.queries.apps.lost_replicas import is_on_lost_node, is_stuck_on_unusable_node
from consensus.queries.backups.restores import is_task_blocked_by_restore
from consensus.queries.deploys.stack_state import is_migration_blocked_by_rollback
from consensus.queries.nodes.volume_drain_blockers import find_draining_node_to_resume_on
from consensus.queries.operations.operation_conflicts import find_migration_conflict
from consensus.queries.stacks import migrated_data
from consensus.queries.volumes.host_path_homes import map_data_paths, map_pinned_paths
from consensus.queries.volumes.single_writer_rule import belongs_to_app, must_wait_for_lost_node
from consensus.queries.volumes.volume_groups import may_mount_volumes_on_node


def create_task(draft: Draft, app: App, slot: int, revision: int = 0) -> Task:
    """Create an unplaced task for a slot of `app`. A `revision` of 0 means the app's current revision."""
    task = _make_task(draft, app, slot, revision or app.revision)
    draft.put_task(task)
    return task


def _make_task(draft: Draft, app: App, slot: int, revision: int) -> Task:
    return Task(
        id=f"{strip_namespace(app.name)}.{slot}.{draft.generate_id()}",
        app=app.name,
        slot=slot,
        revision=revision,
        generation=app.generation,
        created_at_s=draft.time_s,
        bound_to=app.places.get(slot, ""),
        created_index=draft.moment_index,
    )


def restore_completion(draft: Draft, app: App) -> None:
    """Give a one-shot app completed tasks without containers, so that an earlier success is not run again."""
    status = TaskStatus(state=TaskState.COMPLETED, exit_code=0, final=True, message="completed earlier; not run again")
    _create_finished_tasks(draft, app, status)


def mark_migration_app_failed(draft: Draft, app: App) -> None:
    """Give a migration failed tasks, so that it runs again only on an explicit start or a deploy."""
    message = "this version has not succeeded; the next start or deploy runs it"
    _create_finished_tasks(draft, app, TaskStatus(state=TaskState.FAILED, final=True, message=message))


def _create_finished_tasks(draft: Draft, app: App, status: TaskStatus) -> None:
    kept = set()
    for task in draft.state.list_app_tasks(app.name):
        has_result = task.status.final and task.status.state is status.state
        is_present = task.wanted and (task.revision, task.generation) == (app.revision, app.generation)
        if is_present and (
            has_result or task.has_completed or (task.node_id is not None and not will_never_serve(task))
        ):
            kept.add(task.slot)
        else:
            mark_for_removal(draft, task)
    slots = (
        sorted(app.places.keys() - kept)
        if app.spec.is_global
        else choose_free_slots(kept, app.spec.replicas - len(kept), ())
    )
    for slot in slots:
        draft.put_task(replace(_make_task(draft, app, slot, app.revision), status=status))


def place(draft: Draft, command: PlaceTasks) -> AnyOutcome:
    """Assign tasks to nodes. Tasks that are gone or already placed are skipped, as the decision may be stale."""
    for placement in _sort_host_path_readers_last(draft, command.placements):
        task = draft.state.tasks.get(placement.task_id)
        if task is None or task.node_id is not None or not task.wanted or task.status.final:
            continue
        if placement.node_id is None:
            draft.put_task(replace(task, placement_message=placement.message, waits_for=placement.waits_for))
            continue
        if task.app in draft.state.apps and is_migration_blocked_by_rollback(draft.state, draft.state.apps[task.app]):
            continue
        node = draft.state.nodes.get(placement.node_id)
        if node is not None and _can_place_on(draft, node, task) and not is_task_blocked_by_restore(draft.state, task):
            if find_migration_conflict(draft.state, task) is not None:
                continue
            if any(home != node.id for home in map_pinned_paths(draft.state, task).values()):
                continue  # An earlier placement has recorded the home.
            if placement.migrates and (task := _admit_migration(draft, task, placement.migrates)).status.final:
                continue
            if not may_mount_volumes_on_node(draft.state, task, node.id) or not _reserve_devices(draft, node, task):
                continue
            status = replace(task.status, state=TaskState.ASSIGNED)
            task = replace(task, node_id=node.id, placement_message="", waits_for=None, status=status)
            draft.put_task(task)
            bind_unbound_volumes(draft, task)
            host_path_home.record_placement(draft, task)
    return Done()


def _sort_host_path_readers_last(draft: Draft, placements: list[Placement]) -> list[Placement]:
    """Order the placements so that writers record the homes of their host paths before any reader is placed."""
    state = draft.state

    def only_reads(placement: Placement) -> bool:
        task = state.tasks.get(placement.task_id) if placement.node_id else None
        return task is not None and set(map_data_paths(state, state.specs[task.app, task.revision]).values()) == {False}

    return placements if state.feature_level < HOST_PATH_HOMES else sorted(placements, key=only_reads)


def _admit_migration(draft: Draft, task: Task, targets: tuple[MigrationTarget, ...]) -> Task:
    """Return a migration's task, ready to be placed, or complete it if a newer version has migrated its data.

    Every run of a migration is placed, so this one check covers settings changes, starts, restarts and restores.
    """
    spec, name = draft.state.specs[task.app, task.revision], strip_namespace(task.app)
    if not migrated_data.is_recorded_migration(draft.state, task.app, spec.namespace):
        return task
    migration_records.resolve_unknown_databases(draft, spec, targets)
    migration_records.record_rebuilt_version(draft, spec, targets)
    if migrated_data.is_run_requested(draft.state, task, spec.namespace) or not migrated_data.is_superseded(
        draft.state, spec, targets
    ):
        version = migrated_data.compute_version(draft.state, spec)
        return replace(task, migration=MigrationRun(version=version, targets=targets))
    message = migrated_data.describe_skip(spec.namespace, name)
    status = TaskStatus(state=TaskState.COMPLETED, exit_code=0, final=True, message=message)
    skipped = replace(task, status=status, placement_message="", waits_for=None)
    draft.put_task(skipped)
    if task.run:
        job_run.on_task_change(draft, task, skipped)
    migration_records.report_skip(draft, spec.namespace, name)
    return skipped


def _can_place_on(draft: Draft, node: Node, task: Task) -> bool:
    is_bound = task.bound_to == node.id and node.accepts_bound_tasks
    return node.schedulable or is_bound or find_draining_node_to_resume_on(draft.state, task) == node.id


def _reserve_devices(draft: Draft, node: Node, task: Task) -> bool:
    """Reserve the devices that the task needs on the node, and return whether there are enough."""
    state = draft.state
    needs = state.resolve_task_spec(task).device_requests
    if not needs:
        return True
    holding = choose_devices(needs, node.devices, map_devices_to_tasks(state, node).keys())
    if holding is None:
        return False
    present = state.task_ids_by_node.get(node.id, ())
    kept = {task_id: each for task_id, each in node.holdings.items() if task_id in present}
    draft.put_node(replace(node, holdings={**kept, task.id: holding}))
    return True


def create(draft: Draft, command: CreateTasks) -> AnyOutcome:
    """Create tasks for slots. Slots with an up-to-date replica are skipped, as the decision may be stale."""
    app = draft.state.apps.get(command.app)
    if app is None:
        return not_found("app", command.app)
    revision = command.revision or app.revision
    if (app.name, revision) not in draft.state.specs:
        return conflict(f"app {app.name!r} has no revision {revision} any more")
    if not draft.state.is_revision_desired(app, revision):
        return conflict(f"app {app.name!r} wants no replicas of revision {revision} now")
    slots, state = frozenset(command.slots), draft.state
    replicas = map(state.tasks.__getitem__, state.task_ids_by_app.get(app.name, ()))
    tasks = [task for task in replicas if task.slot in slots and task.wanted and task.revision == revision]
    if state.feature_level >= AWAITED_REPLICAS:
        tasks = [task for task in tasks if not is_on_lost_node(state, task)]
    filled = {task.slot for task in tasks if not state.is_outdated(task)}
    for slot in command.slots:
        if slot not in filled and (slot in app.places or not app.spec.is_global):
            filled.add(slot)
            create_task(draft, app, slot, revision)
    return Done()


def remove(draft: Draft, command: RemoveTasks) -> AnyOutcome:
    for task_id in command.task_ids:
        task = draft.state.tasks.get(task_id)
        if task is None:
            continue
        if command.preempted_by and task.wanted:
            task = _record_preemption(draft, task, command.preempted_by)
        if task.run:
            job_run.stop_task(draft, task)
            continue
        mark_for_removal(draft, task)
        app = draft.state.apps.get(task.app) if is_stuck_on_unusable_node(draft.state, task) else None
        if (
            app is not None
            and not app.spec.is_global
            and replaces_lost_with_old_revision(draft.state, app, task.revision)
        ):
            create_task(draft, app, task.slot, task.revision)
    return Done()


def _record_preemption(draft: Draft, task: Task, by: str) -> Task:
    """Record in a task that the app `by` has preempted it, and emit an event."""
    by_app = draft.state.apps.get(by)
    foreign = by_app is not None and by_app.spec.namespace != draft.state.resolve_task_spec(task).namespace
    if foreign and draft.state.feature_level >= NAMES_PER_NAMESPACE:
        by = "an app of another namespace"
    message = f"preempted: it makes room for {by}, which is more important"
    task = replace(task, placement_message=message, waits_for=None)
    draft.put_task(task)
    _emit_container_event(draft, EventType.CONTAINER_PREEMPTED, task, message=message)
    return task


def replace_tasks_of_lost_nodes(draft: Draft, command: RescheduleTasks) -> AnyOutcome:
    """Replace the tasks whose node is still lost. A node may have come back since the leader's decision."""
    for task_id in command.task_ids:
        task = draft.state.tasks.get(task_id)
        if task is None or task.node_id is None:
            continue
        node = draft.state.nodes.get(task.node_id)
        if node is None or not node.tasks_count_as_alive:
            release(draft, task)
    return Done()


def release(draft: Draft, task: Task) -> None:
    """Detach a task from a node that is gone.

    A permanently finished task is kept without a node. Any other task is deleted, and replaced if it is still desired.
    """
    job_run.record_lost_attempt(draft, task)
    if not draft.state.is_permanently_finished(task):
        delete_task_record(draft, task, recreate=task.wanted)
        return
    if task.status.engine_id is not None:
        _emit_container_event(draft, EventType.CONTAINER_DELETED, task, status="deleted")
    status = replace(task.status, engine_id=None, ip_address=None, ip6_address=None, port_map={})
    draft.put_task(replace(task, node_id=None, status=status))


def mark_for_removal(draft: Draft, task: Task) -> None:
    """Mark a task for removal by its node's agent.

    If no agent can remove the task, delete its record immediately. The record stays if the task's replacement must wait
    for it to end.
    """
    node = None if task.node_id is None else draft.state.nodes.get(task.node_id)
    if node is None or not (node.tasks_count_as_alive or must_wait_for_lost_node(draft.state, task)):
        delete_task_record(draft, task, recreate=False)
        return
    if task.desired_state is not DesiredState.REMOVED:
        was_serving = task.serving
        retired = replace(task, desired_state=DesiredState.REMOVED)
        draft.put_task(retired)
        if was_serving:
            _emit_service_updated(draft, retired)


def delete_task_record(draft: Draft, task: Task, *, recreate: bool) -> None:
    """Delete `task`. If `recreate` is true, create a new replica in its slot.

    For a running task, the emitted event says "stopped" if its agent removed it, and "lost" if its node is lost.
    """
    if task.migration is not None and not task.status.state.terminal:
        node = draft.state.nodes.get(task.node_id or "")
        if node is None or not node.tasks_count_as_alive:
            # The node may have started it without being able to report that.
            migration_records.record_start(draft, task)
    draft.delete_task(task)
    if task.status.state is TaskState.RUNNING:
        node = None if task.node_id is None else draft.state.nodes.get(task.node_id)
        state = TaskState.STOPPED if node is not None and node.tasks_count_as_alive else TaskState.LOST
        _emit_container_event(draft, EventType.CONTAINER_STOPPED, replace(task, status=TaskStatus(state=state)))
    if task.status.engine_id is not None:
        _emit_container_event(draft, EventType.CONTAINER_DELETED, task, status="deleted")
    if task.serving:
        _emit_service_updated(draft, task)
    if task.run:
        job_run.on_task_lost(draft, task)
    app = draft.state.apps.get(task.app)
    if recreate and app is not None and not app.spec.is_global:
        if app.name not in draft.state.changing_apps:
            create_task(draft, app, task.slot)
        elif draft.state.is_revision_desired(app, task.revision) or replaces_lost_with_old_revision(
            draft.state, app, task.revision
        ):
            create_task(draft, app, task.slot, task.revision)


def apply_status_reports(draft: Draft, command: ReportTasks) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if node.status in (NodeStatus.LOST, NodeStatus.LEFT):
        return _refuse_lost_node_report(command.node_id, node.status)
    for item in command.reports:
        task = draft.state.tasks.get(item.task_id)
        if task is not None and task.node_id == node.id and item.status.follows(task.status):
            reported = replace(task, status=item.status, waits_for=item.waits_for, containers=item.containers)
            _apply_task_status_change(draft, task, reported)
    for task_id in command.removed:
        task = draft.state.tasks.get(task_id)
        if task is not None and task.node_id == node.id and task.desired_state is DesiredState.REMOVED:
            delete_task_record(draft, task, recreate=False)
            _restart_deployment_deadline(draft, task)
    return Done()


def _restart_deployment_deadline(draft: Draft, task: Task) -> None:
    """Restart the deadline of the app's deployment, because an old replica has been removed.

    The deployment's version is not bumped, so that decisions in flight stay valid.
    """
    app = draft.state.apps.get(task.app)
    deployment = None if app is None else draft.state.find_active_deployment(app)
    if deployment is not None and draft.state.feature_level >= PATIENT_ROLLOUTS:
        draft.put_deployment(replace(deployment, stopped_at_s=draft.time_s))


def _refuse_lost_node_report(node_id: str, status: NodeStatus) -> Refusal:
    return conflict(f"node {node_id!r} is {status}: its daemon must start again before it reports")


def _apply_task_status_change(draft: Draft, old: Task, task: Task) -> None:
    # A recycling task counts as up. Otherwise a worker that exits more often than its update's monitoring period would
    # never pass.
    is_up = task.serving or task.is_restarting_cleanly
    if is_up is not (old.serving or old.is_restarting_cleanly):
        task = replace(task, serving_since_s=draft.time_s if is_up else None)
        if task.first_served_at_s is None and not is_up and draft.state.feature_level >= PATIENT_ROLLOUTS:
            task = replace(task, first_served_at_s=old.serving_since_s)
    draft.put_task(task)
    before, status = old.status, task.status
    if status.engine_id is not None and status.engine_id != before.engine_id:
        _emit_container_event(draft, EventType.CONTAINER_CREATED, task, status="created")
    _emit_start_stop_events(draft, before, task)
    if task.health is not old.health and Health.UNKNOWN is not task.health:
        _emit_container_event(
            draft,
            EventType.CONTAINER_HEALTH_CHANGED,
            task,
            previous_status=old.health.value,
            new_status=task.health.value,
            message=task.message,
        )
    in_parts = isinstance(before.service_health, dict) or isinstance(status.service_health, dict)
    if old.serving != task.serving or (in_parts and before.service_health != status.service_health):
        _emit_service_updated(draft, task)
    if status.image_architecture:
        _record_image_architecture(draft, task)
    if status.started_at_s not in (None, before.started_at_s):
        secret_config_versions.record_secret_access(draft, task)
    if task.migration is not None and (status.started_at_s not in (None, before.started_at_s) or task.has_completed):
        migration_records.record_start(draft, task)
    if task.serving and (status.ports != before.ports or not old.serving):
        _record_listening_ports(draft, task)
    if task.run:
        job_run.on_task_change(draft, old, task)


def _record_listening_ports(draft: Draft, task: Task) -> None:
    """Record a serving replica's listening ports for its successors, which may start after it is gone."""
    app, ports = draft.state.apps.get(task.app), task.status.ports
    if ports is not None and app is not None and belongs_to_app(app, task):
        declared = collect_declared_ports(draft.state.specs[task.app, task.revision]).intersection(ports)
        observed = ObservedPorts(app=app.name, ports=ports, declared=tuple(sorted(declared)))
        if draft.state.observed_ports.get(app.name) != observed:
            draft.put(observed)


def _emit_start_stop_events(draft: Draft, before: TaskStatus, task: Task) -> None:
    """Emit container started and stopped events. A run that was too short to be reported as running gets both."""
    status = task.status
    was_running, runs = before.state is TaskState.RUNNING, status.state is TaskState.RUNNING
    new_run = status.restart_count > before.restart_count
    unseen = not runs and status.state.terminal and status.started_at_s not in (None, before.started_at_s)
    if was_running and (not runs or new_run):
        _emit_container_event(draft, EventType.CONTAINER_STOPPED, task, exit_code=status.exit_code)
    if (runs and (not was_running or new_run)) or unseen:
        _emit_container_event(draft, EventType.CONTAINER_STARTED, task, status=TaskState.RUNNING.api_name)
    if unseen:
        _emit_container_event(draft, EventType.CONTAINER_STOPPED, task, exit_code=status.exit_code)


def _record_image_architecture(draft: Draft, task: Task) -> None:
    """Store the image architecture that a node has found, for all replicas of the revision."""
    app, architecture = draft.state.apps.get(task.app), task.status.image_architecture
    if app is not None and app.architectures.get(task.revision) != architecture:
        known = {
            revision: name
            for revision, name in app.architectures.items()
            if draft.state.is_revision_desired(app, revision)
        }
        draft.put_app(replace(app, architectures={**known, task.revision: architecture}))


def _emit_container_event(draft: Draft, event_type: EventType, task: Task, **more: Any) -> None:
    resources = [f"container/{task.id}", f"app/{task.app}"]
    if task.node_id is not None:
        resources.append(f"node/{task.node_id}")
    about = {
        "id": task.id,
        "container_id": task.id,
        "name": task.name,
        "app": task.app,
        "node_id": task.node_id,
        "status": task.status.state.api_name,
    }
    draft.emit_event(event_type, resources, **{**about, **more})


def _emit_service_updated(draft: Draft, task: Task) -> None:
    app = draft.state.apps.get(task.app)
    for service in () if app is None else app.service_names:
        resources = [f"service/{service}", f"app/{task.app}"]
        draft.emit_event(EventType.SERVICE_UPDATED, resources, name=service, app=task.app)
