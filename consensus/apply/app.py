"""Applies the commands that deploy, scale, stop, start, restart and delete apps."""

from collections import deque
from heapq import nsmallest

from msgspec.structs import replace

from consensus.apply import database_reports, legacy_conflicts
from consensus.apply.draft import Draft
from consensus.apply.http_route import check_domain_port_conflict, check_route_conflict
from consensus.apply.namespace_isolation import check_cross_namespace_references
from consensus.apply.removed_volumes import record_removed_volumes
from consensus.apply.replica_slots import choose_free_slots, choose_tasks_to_remove, desired_tasks_by_slot
from consensus.apply.rollout import fail_unfinished_deployments, scale_app_during_deployment
from consensus.apply.secret_version_pins import check_secrets_and_configs_exist, find_newest_versions, pin_versions
from consensus.apply.security_policy import check_image_policies
from consensus.apply.service import create_app_services, delete_unused_services, refuse_taken_port
from consensus.apply.stack_checkpoint import drop_checkpoint_if_no_apps
from consensus.apply.task import create_task, mark_for_removal
from consensus.apply.volume import check_volume_ownership, create_missing_volumes
from consensus.commands import DeleteApp, DeployApp, RestartApp, ScaleApp, StartApp, StopApp
from consensus.log.feature_levels import APP_EVENTS, TENANTS
from consensus.model.anonymous_volume import AppVolumes
from consensus.model.app import App, Revision, StoppedApp
from consensus.model.app_spec import AppSpec
from consensus.model.autoscale import Autoscaled
from consensus.model.event import EventType
from consensus.model.namespace import format_for_url
from consensus.model.node import HostPort
from consensus.model.overlay_network import Network, in_ranges
from consensus.model.priority import BUILT_IN, DEFAULT, PriorityClass
from consensus.model.published_port import PublishedPort
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import (
    AnyOutcome,
    Deployed,
    Done,
    Refusal,
    RefusalCode,
    Scaled,
    blocked,
    conflict,
    invalid,
    not_found,
)
from consensus.queries.apps.dependencies import count_replicas_before_stop, is_app_stopped, list_ended_replicas
from consensus.queries.apps.dependency_restarts import record_dependency_versions
from consensus.queries.apps.stop_order import has_dependents
from consensus.queries.deploys.stack_state import rolls_back_to_stopped
from consensus.queries.operations.operation_conflicts import explain_database_change_refusal
from consensus.queries.security.process_engine_confinement import should_confine_workload
from consensus.store.anonymous_volumes import list_slots_with_data

MAX_TASKS_PER_COMMAND = 500
"""Maximum number of replicas that one command creates or removes, so that it blocks the event loop under 20 ms.

The leader handles the rest later (`hivemind.orchestrator.apps.replicas`).
"""


def create_app(draft: Draft, command: DeployApp) -> AnyOutcome:
    spec = command.spec
    if spec.is_global:
        # The leader chooses the nodes (`PlaceGlobalApp`).
        spec = replace(spec, replicas=0)
    spec = spec.sized(spec.replicas)
    refusal = _check_new_app(draft, spec)
    if refusal is not None:
        return refusal
    versions = find_newest_versions(draft.state, spec)
    spec = pin_versions(spec, versions)
    revision = draft.put_spec(spec)
    app = App(
        spec=spec,
        revision=revision,
        created_at_s=draft.time_s,
        updated_at_s=draft.time_s,
        history=(Revision(1, revision, draft.time_s, "deployed"),),
        data_versions=versions,
        confined=should_confine_workload(draft.state, draft.reach),
    )
    app = record_dependency_versions(draft.state, app)
    draft.put_app(app)
    _emit_app_event(draft, EventType.APP_CREATED, app, image=spec.image)
    ensure_volumes_and_services(draft, app)
    tasks = [create_task(draft, app, slot) for slot in range(1, min(spec.replicas, MAX_TASKS_PER_COMMAND) + 1)]
    return Deployed(name=app.name, service=app.service_name, task_ids=[task.id for task in tasks])


def ensure_volumes_and_services(draft: Draft, app: App) -> None:
    """Create the volumes and the services that `app` refers to, if they do not exist."""
    create_missing_volumes(draft, app.spec)
    create_app_services(draft, app)


def _check_new_app(draft: Draft, spec: AppSpec) -> Refusal | None:
    if spec.name in draft.state.apps:
        return conflict(f"app {spec.name!r} already exists; PUT /apps/{format_for_url(spec.name)} changes it")
    if spec.name in draft.state.jobs:
        return conflict(f"a job is called {spec.name!r}: its containers and the app's could not be told apart")
    return (
        check_cross_namespace_references(draft, spec)
        or check_volume_ownership(draft, spec, spec.replicas)
        or check_secrets_and_configs_exist(draft, spec)
        or check_priority_class(draft, spec)
        or check_port_conflict(draft, spec)
        or check_domain_port_conflict(draft, spec)
        or check_route_conflict(draft, spec)
        or check_dependency_cycle(draft, spec)
        or check_image_policies(draft, spec)
    )


def check_dependency_cycle(draft: Draft, spec: AppSpec) -> Refusal | None:
    """Refuse circular dependencies. An app may depend on one that does not exist yet."""
    waiters = {dependency.app: spec.name for dependency in spec.depends_on}
    queue = deque(waiters)
    while queue and spec.name not in waiters:
        app = draft.state.apps.get(name := queue.popleft())
        for dependency in () if app is None else app.spec.depends_on:
            if dependency.app not in waiters:
                waiters[dependency.app] = name
                queue.append(dependency.app)
    if spec.name not in waiters:
        return None
    cycle = [spec.name, waiters[spec.name]]
    while cycle[-1] != spec.name:
        cycle.append(waiters[cycle[-1]])
    return invalid(f"depends_on: {' waits for '.join(reversed(cycle))}")


def check_priority_class(draft: Draft, spec: WorkloadSpec) -> Refusal | None:
    """Return a refusal if the spec's priority class does not exist, or if the user may not use it."""
    known = draft.state.map_priority_classes()
    if spec.priority_class is None:
        return None
    if spec.priority_class in known:
        return _check_preemption_permission(draft, spec, known[spec.priority_class])
    return invalid(f"priority_class: expected one of {', '.join(sorted(known))}, got {spec.priority_class!r}")


def _check_preemption_permission(draft: Draft, spec: WorkloadSpec, wanted: PriorityClass) -> Refusal | None:
    """Return a refusal if a namespace-limited user chooses a priority class that could preempt other namespaces.

    Tenants preempt only their own replicas, so their users may use every class.
    """
    if draft.reach is None or wanted.value <= BUILT_IN[DEFAULT].value or draft.state.find_tenant(spec.namespace):
        return None
    before = draft.state.apps.get(spec.name) or draft.state.jobs.get(spec.name)
    if draft.state.feature_level < TENANTS or (before and before.spec.priority_class == wanted.name):
        return None
    message = f"priority_class: {wanted.name!r} may stop containers of other namespaces, which needs permission for all"
    return Refusal(code=RefusalCode.DENIED, message=message)


def check_port_conflict(draft: Draft, spec: AppSpec) -> Refusal | None:
    """Return a refusal if the spec's host ports collide with ports that are already published.

    This covers both the ports that the spec publishes and the ports that its replicas bind through host networking.
    """
    contested = draft.state.find_possibly_taken_ports(((port.port, port.protocol) for port in spec.bound_ports), but="")
    for bound in sorted(HostPort(*key) for key in contested):
        everywhere = PublishedPort(bound.port, bound.protocol)
        owner = draft.state.find_app_publishing_port(everywhere)
        service = draft.state.service_by_host_port.get((bound.port, bound.protocol))
        if owner is not None or service is not None:
            noun = "app" if owner else "service"
            return refuse_taken_port(draft, everywhere, noun, owner or service or "", spec.namespace)
    if not spec.ports:
        return None
    contested = draft.state.find_possibly_taken_ports(spec.published_addresses, but=spec.name)
    addresses = {address for addresses in set(spec.published_addresses.values()) for address in addresses}
    virtual = {address for address in addresses if address and _is_overlay_address(draft, address)}
    for i, given in enumerate(spec.ports if contested or virtual else ()):
        if (not virtual and (given.host_port, given.protocol) not in contested) or (port := given.published) is None:
            continue
        owner = draft.state.find_app_publishing_port(port, but=spec.name)
        if owner is not None:
            return refuse_taken_port(draft, port, "app", owner, spec.namespace)
        service = draft.state.service_by_host_port.get((port.host_port, port.protocol))
        if service is not None:
            return refuse_taken_port(draft, port, "service", service, spec.namespace)
        if port.address in virtual:
            return invalid(f"ports[{i}].host_address: expected an address of a node, got {port.address}")
    return None


def _is_overlay_address(draft: Draft, address: str) -> bool:
    """Whether an address belongs to a container or a service."""
    network = Network() if draft.state.cluster is None else draft.state.cluster.network
    return in_ranges((*network.ranges, *network.ranges6, network.service_range), address)


def check_app_not_global(app: App) -> Refusal | None:
    if not app.spec.is_global:
        return None
    return conflict(
        f"app {app.name!r} is global: it has one replica on each node that fits;"
        " node_affinity, tolerations and the nodes' taints say which those are"
    )


def check_replica_bounds(app: App, replicas: int) -> Refusal | None:
    """Return a refusal if the replica count is outside the `autoscale` bounds, or above one for a single-replica app.

    Databases, and apps that write to an unshared volume, are single-replica apps.
    """
    if app.spec.database is not None and replicas > 1:
        return conflict(f"replicas: expected 1 at most, got {replicas}: app {app.name!r} is a database")
    own = {mount.name for mount in app.spec.all_volume_mounts if mount.per_replica}
    written = app.spec.sharing_by_writable_volume.items()
    alone = next((name for name, shared in written if shared is False and name not in own), None)
    if alone is not None and replicas > 1:
        return conflict(
            f"replicas: expected 1 at most, got {replicas}: volume {alone!r} of app {app.name!r} is mounted with"
            " shared: false"
        )
    autoscale = app.spec.autoscale
    if autoscale is None or autoscale.clamp(replicas) == replicas:
        return None
    return conflict(
        f"replicas: expected {autoscale.min} to {autoscale.max}, the bounds of autoscale of app {app.name!r},"
        f" got {replicas}"
    )


def _with_autoscaler_decision(draft: Draft, app: App, command: ScaleApp) -> App | Refusal:
    """Return `app` with the autoscaler's decision recorded, or a refusal if that decision is stale."""
    autoscale, previous = app.spec.autoscale, app.spec.replicas
    if autoscale is None or previous != command.previous or autoscale.clamp(command.replicas) != command.replicas:
        return conflict(f"app {app.name!r} has changed meanwhile")
    done = Autoscaled(at_s=draft.time_s, previous_replicas=previous, replicas=command.replicas, reason=command.reason)
    return replace(app, autoscaled=done)


def scale(draft: Draft, command: ScaleApp, *, by_leader: bool = False) -> AnyOutcome:
    """Set an app's replica count. If `by_leader` is true, leave creating and removing replicas to the leader."""
    app = draft.state.apps.get(command.name)
    if app is None:
        return not_found("app", command.name)
    refusal = check_app_not_global(app) or (None if command.reason else check_replica_bounds(app, command.replicas))
    refusal = refusal or check_volume_ownership(draft, app.spec, command.replicas)
    if refusal is not None:
        return refusal
    previous = app.spec.replicas
    if command.replicas > previous and (
        upgrading := explain_database_change_refusal(draft.state, app.name)
        or legacy_conflicts.explain_upgrade_conflict(draft.state, app.name)
    ):
        return blocked(upgrading)
    if command.reason:
        noted = _with_autoscaler_decision(draft, app, command)
        if isinstance(noted, Refusal):
            return noted
        app = noted
    app = replace(app, spec=replace(app.spec, replicas=command.replicas), updated_at_s=draft.time_s)
    draft.put_app(app)
    _emit_app_scaled_event(draft, app, previous, command.reason or "by hand")
    if app.name in draft.state.changing_apps:
        # The deployment decides which revision new replicas get, so the leader creates and removes them.
        scale_app_during_deployment(draft, app, command.replicas)
        return Scaled(name=app.name, previous_replicas=previous, new_replicas=command.replicas, created=[], removed=[])
    if by_leader or max(previous, command.replicas) > MAX_TASKS_PER_COMMAND:
        return Scaled(name=app.name, previous_replicas=previous, new_replicas=command.replicas, created=[], removed=[])
    tasks = draft.state.list_app_tasks(app.name)
    slots = desired_tasks_by_slot(tasks)
    # If the app must not run twice, a slot is free only after its last replica has been deleted.
    taken = {task.slot for task in tasks} if app.spec.keep_lost else slots
    with_data, lacking = list_slots_with_data(draft.state, app.name), max(0, command.replicas - len(slots))
    free = choose_free_slots(taken, lacking, with_data)
    if with_data:
        # A different slot would have different data, so leave occupied slots for the leader to fill later.
        free = [slot for slot in choose_free_slots(slots, lacking, with_data) if slot not in taken]
    created = [create_task(draft, app, slot).id for slot in free]
    removed = choose_tasks_to_remove(draft.state, slots, command.replicas)
    for task in removed:
        mark_for_removal(draft, task)
    return Scaled(
        name=app.name,
        previous_replicas=previous,
        new_replicas=command.replicas,
        created=created,
        removed=[task.id for task in removed],
    )


def stop(draft: Draft, command: StopApp) -> AnyOutcome:
    app = draft.state.apps.get(command.name)
    if app is None or not app.spec.is_global:
        # The same entry may also stop this app's dependents, which must stop first
        # (`hivemind.orchestrator.apps.stop_order`).
        may_wait = app is not None and has_dependents(draft.state, app.spec)
        return scale(draft, ScaleApp(name=command.name, replicas=0), by_leader=may_wait)
    # For a global app, only record the stop. The leader then removes it from its nodes.
    draft.put(StoppedApp(app=app.name, replicas=app.spec.replicas))
    draft.put_app(replace(app, updated_at_s=draft.time_s))
    return Scaled(name=app.name, previous_replicas=app.spec.replicas, new_replicas=0, created=[], removed=[])


def start(draft: Draft, command: StartApp) -> AnyOutcome:
    """Start a stopped app. For a running app, remove its exited replicas, so that the leader replaces them."""
    app = draft.state.apps.get(command.name)
    if app is None:
        return not_found("app", command.name)
    if is_app_stopped(draft.state, app):
        if not app.spec.is_global:
            replicas = count_replicas_before_stop(draft.state, app) or command.replicas
            return scale(draft, ScaleApp(name=app.name, replicas=replicas))
        draft.delete(StoppedApp, app.name)
        draft.put_app(replace(app, updated_at_s=draft.time_s))
    elif app.spec.replicas and rolls_back_to_stopped(draft.state, app):
        # A rollback is about to stop this app, but other apps that start now may depend on it.
        draft.put_app(app := replace(app, updated_at_s=draft.time_s))
        scale_app_during_deployment(draft, app, app.spec.replicas)
    ended = list_ended_replicas(draft.state, app)
    if len(ended) > MAX_TASKS_PER_COMMAND:
        restart(draft, RestartApp(app.name))
    for task in ended[:MAX_TASKS_PER_COMMAND]:
        mark_for_removal(draft, task)
    replicas, removed = app.spec.replicas, [task.id for task in ended[:MAX_TASKS_PER_COMMAND]]
    return Scaled(name=app.name, previous_replicas=replicas, new_replicas=replicas, created=[], removed=removed)


def _emit_app_event(draft: Draft, event: EventType, app: App, **data: object) -> None:
    if draft.state.feature_level >= APP_EVENTS:
        draft.emit_event(event, [f"app/{app.name}"], name=app.name, app=app.name, **data)


def _emit_app_scaled_event(draft: Draft, app: App, previous: int, reason: str) -> None:
    draft.emit_event(
        EventType.APP_SCALED,
        [f"app/{app.name}"],
        name=app.name,
        app=app.name,
        previous_replicas=previous,
        replicas=app.spec.replicas,
        reason=reason,
    )


def restart(draft: Draft, command: RestartApp) -> AnyOutcome:
    """Mark all replicas as outdated, so that the leader replaces them one by one."""
    app = draft.state.apps.get(command.name)
    if app is None:
        return not_found("app", command.name)
    # Clear the known architectures: the image may have changed since a node detected them.
    app = replace(app, generation=app.generation + 1, updated_at_s=draft.time_s, architectures={})
    draft.put_app(record_dependency_versions(draft.state, app))
    return Done()


def delete(draft: Draft, command: DeleteApp) -> AnyOutcome:
    app = draft.state.apps.get(command.name)
    if app is None:
        return not_found("app", command.name)
    fail_unfinished_deployments(draft, app)
    database_reports.label_volume_with_image(draft, app)
    database_reports.delete_database_record(draft, app.name)
    draft.delete_app(app)
    if app.name in draft.state.app_volumes:
        # The volumes stay. As with Docker, a new app of this name starts with new ones.
        record_removed_volumes(draft, app, draft.state.app_volumes[app.name])
        draft.delete(AppVolumes, app.name)
    _emit_app_event(draft, EventType.APP_DELETED, app)
    for task_id in nsmallest(MAX_TASKS_PER_COMMAND, draft.state.task_ids_by_app.get(app.name, ())):
        if command.discards_files:
            draft.put_task(replace(draft.state.tasks[task_id], discards_files=True))
        mark_for_removal(draft, draft.state.tasks[task_id])
    delete_unused_services(draft, app.service_names, app.name)
    drop_checkpoint_if_no_apps(draft, app.spec.namespace)
    return Done()
