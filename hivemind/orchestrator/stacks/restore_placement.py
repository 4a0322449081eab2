"""Chooses the nodes for a stack restore's volumes: where their data is now, or else where their apps would run."""

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from consensus.apply import host_path_move, volume_group
from consensus.apply.draft import Draft
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.restore_swap import bind_restored_host_volumes
from consensus.log.entry import CommandId
from consensus.model.app_spec import AppSpec
from consensus.model.backup_selection import is_within
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore, VolumeRestore
from consensus.model.stack_backup_contents import StackContents
from consensus.model.volume import Volume
from consensus.queries.backups.restores import (
    find_volume,
    find_volume_key,
    has_data,
    list_tasks_to_stop,
    list_untouched_workloads,
)
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.nodes.restart_during_drain import explain_unschedulable_node
from consensus.queries.volumes.copy_records import is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.volume_groups import (
    can_have_pool,
    find_replication_policy,
    is_in_pool,
    make_default_policy,
    map_comounted_volumes,
)
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.orchestrator.placing.dry_run import simulate_replica_placement


class NoPlace(Exception):
    """No suitable node exists for a restored volume. `is_temporary` is true if waiting for nodes may help."""

    def __init__(self, message: str, *, is_temporary: bool = False) -> None:
        super().__init__(message)
        self.is_temporary = is_temporary


class SimulatedAppStart(Struct, frozen=True):
    """Where an app of the restored stack would start.

    Attributes:
        homes: the nodes that have its data.
        problem: why a replica would find no node, or "".
    """

    spec: AppSpec
    node_ids: tuple[str, ...]
    homes: tuple[str, ...]
    problem: str


def place_volumes(state: State, row: Restore, *, stays: bool = True) -> tuple[VolumeRestore, ...]:
    """Return the restore's volumes with nodes assigned. Volumes that are mounted together get the same node.

    If `stays` is true, a volume stays on the node of its current data even if its apps could not start there. Raises
    `NoPlace`.
    """
    wanted = _get_objects_to_restore(state, row)
    specs = [*wanted.apps.values(), *(job.task_spec for job in wanted.jobs.values())]
    mounted = [(spec, names) for spec in specs if not spec.is_global for _, names in _list_slot_volumes(wanted, spec)]
    groups = {each.name: frozenset({each.name}) for each in row.volumes} | dict(map_comounted_volumes(mounted))
    homes = {group: _find_nodes_with_data(state, row, group) for group in (groups[each.name] for each in row.volumes)}
    nodes = {group: required or (preferred if stays else "") for group, (required, preferred) in homes.items()}
    if not all(nodes.values()):
        _choose_nodes_by_simulation(_make_post_restore_draft(state, row, wanted, nodes), wanted, specs, nodes, homes)
    # Keep volumes from the same former node together, because a later deploy may mount a currently unused volume with
    # the others.
    successors = {
        former: nodes[group]
        for group in reversed(nodes)
        if nodes[group] and (former := _find_former_node(wanted, group))
    }
    placed = []
    for each in row.volumes:
        group = groups[each.name]
        wants_pool = any(_volume_belongs_in_storage_pool(state, wanted, name) for name in group)
        former = _find_former_node(wanted, group)
        node_id = (
            nodes[group] or homes[group][1] or successors.get(former) or _choose_fallback_node(state, wanted, group)
        )
        if wants_pool and node_id not in state.storage_pools:
            raise NoPlace(f"node {node_id} has not reported whether it supports a storage pool", is_temporary=True)
        wants_pool |= each.source == "snapshot" and is_in_pool(state, each.origin)
        if node_id != each.node_id:
            pooled = wants_pool and can_have_pool(state, node_id)
            each = replace(each, node_id=node_id, pooled=pooled, engine_name="", fetched_bytes=0, is_fetched=False)
        placed.append(each)
    return tuple(placed)


def simulate_restored_app_starts(
    state: State, row: Restore, volumes: tuple[VolumeRestore, ...]
) -> list[SimulatedAppStart]:
    """Simulate starting the restored apps, placing one replica of each, or one for each slot with data."""
    wanted, spared = _get_objects_to_restore(state, row), list_untouched_workloads(state, row)
    draft = _make_post_restore_draft(state, row, wanted, {frozenset({each.name}): each.node_id for each in volumes})
    starts = []
    for spec in _sort_constrained_first(wanted.apps.values()):
        if (name := spec.name) in spared or name in wanted.finished or name in wanted.stopped:
            continue
        slots = [names for _, names in _list_slot_volumes(wanted, spec) if names]
        mounted = (find_volume(draft.state, row.stack, each) for names in slots for each in names)
        homes = tuple(sorted({volume.node_id for volume in mounted if volume is not None and volume.node_id}))
        if spec.is_global:
            app = find_row_by_name(state, "apps", row.stack, name)
            tasks = [] if app is None else filter(state.serves, state.list_app_tasks(app.name))
            starts.append(SimulatedAppStart(spec, tuple(sorted({str(task.node_id) for task in tasks})), homes, ""))
        elif spec.replicas:
            placed = simulate_replica_placement(
                draft, _strip_spec_for_simulation(spec, min(spec.replicas, max(1, len(slots))))
            )
            # The draft does not link an app to its anonymous volumes.
            problems = (
                *(each.message for each in placed),
                *(explain_unschedulable_node(state, each) for each in homes),
            )
            node_ids = homes or tuple(sorted({each.node_id for each in placed if each.node_id}))
            starts.append(SimulatedAppStart(spec, node_ids, homes, next(filter(None, problems), "")))
    return starts


def _sort_constrained_first(specs: Iterable[AppSpec]) -> list[AppSpec]:
    """Sort apps with placement constraints first, so that they decide the node of any volumes that they share."""
    return sorted(specs, key=lambda spec: not (spec.node_affinity or spec.device_requests or spec.host_paths))


def _get_objects_to_restore(state: State, row: Restore) -> StackContents:
    if row.contents is not None:
        return row.contents.objects
    stack = row.stack
    apps = list_keys(state, "apps", stack)
    return StackContents(
        namespace=stack,
        apps={strip_namespace(key): to_user_facing_spec(state, state.apps[key].spec) for key in apps},
        jobs={
            strip_namespace(key): to_user_facing_spec(state, state.jobs[key].spec)
            for key in list_keys(state, "jobs", stack)
        },
        volumes={strip_namespace(key): state.volumes[key] for key in list_keys(state, "volumes", stack)},
        anonymous_volumes={
            strip_namespace(key): state.app_volumes[key].slots for key in apps if key in state.app_volumes
        },
    )


def _list_slot_volumes(wanted: StackContents, spec: AppSpec) -> Iterator[tuple[int, frozenset[str]]]:
    """Yield each replica slot with the local volumes that it mounts. The slots are inferred from the volumes."""
    anonymous = wanted.anonymous_volumes.get(spec.name, {})
    own = (
        name
        for mount in spec.all_volume_mounts
        if mount.per_replica
        for name in wanted.volumes
        if mount.may_refer_to(name)
    )
    numbers = (*anonymous, *(name.rpartition("-")[2] for name in own))
    for slot in sorted({1, *(int(each) for each in numbers if each.isdecimal())}):
        names = [mount.resolve_for_replica(slot).name for mount in spec.all_volume_mounts]
        if (found := anonymous.get(str(slot))) is not None:
            names += (strip_namespace(mount.volume) for mount in found.used)
        yield slot, frozenset(name for name in names if name in wanted.volumes and wanted.volumes[name].type == "local")


def _find_nodes_with_data(state: State, row: Restore, group: frozenset[str]) -> tuple[str, str]:
    """Return (required node, preferred node) for a group of volumes, based on existing data. "" means none."""
    required, preferred = dict[str, str](), ""
    for name in sorted(group):
        new, volume = row.find_volume(name), find_volume(state, row.stack, name)
        if new is not None and new.node_id:
            preferred = new.node_id
        if new is not None and new.required_node:
            required[new.required_node] = name
        elif new is not None and new.source == "snapshot":
            if not has_data(state, origin := state.volumes.get(new.origin)) or origin is None:
                raise NoPlace(f"the snapshot of volume {name} was deleted, or its node is unreachable")
            required[str(origin.node_id)] = name
        elif volume is not None and volume.node_id is not None and not is_node_lost_or_removed(state, volume.node_id):
            if (new is None or new.keeps) and has_data(state, volume):
                required[volume.node_id] = name
            elif has_data(state, volume):
                preferred = preferred or volume.node_id
    if len(required) > 1:
        places = " and ".join(f"{name} on node {node_id}" for node_id, name in required.items())
        raise NoPlace(f"volumes that are mounted together have their data on different nodes: {places}")
    return next(iter(required), ""), preferred


def _make_post_restore_draft(
    state: State, row: Restore, wanted: StackContents, nodes: dict[frozenset[str], str]
) -> Draft:
    """Return a scratch copy of the state as it will be once the data is restored, without the stack's replicas.

    `nodes` has "" for a volume group that has no node yet.
    """
    draft, stack = Draft(state, index=0, time_s=0.0, command_id=CommandId("dry-run", 1)), wanted.namespace
    for task in list_tasks_to_stop(state, replace(row, spared=list_untouched_workloads(state, row))):
        draft.delete_task(task)
    for each in state.list_restores(stack):
        draft.delete(Restore, each.id)
    for name, policy in wanted.volume_policies.items():
        draft.put(replace(policy, volume=find_volume_key(state, stack, name)))
    for name, volume in wanted.volumes.items():
        if find_volume(state, stack, name) is None:
            draft.put(replace(volume, name=find_volume_key(state, stack, name), node_id=None))
    bind_restored_host_volumes(draft, row)
    for group, node_id in nodes.items():
        _bind_volumes_in_draft(draft, stack, group, node_id)
    mounted = {path for spec in wanted.workloads for path in spec.host_paths} if row.paths else ()
    for restored in (each for each in row.paths if each.node_id in state.nodes):
        node, paths = (
            draft.state.nodes[restored.node_id],
            [p for p in mounted if is_within(normalize_path(p), restored.path)],
        )
        draft.put_node(replace(node, host_paths=node.host_paths | dict.fromkeys([restored.path, *paths], True)))
        host_path_move.record_restore(draft, stack, restored)
    return draft


def _choose_nodes_by_simulation(
    draft: Draft,
    wanted: StackContents,
    specs: list[AppSpec],
    nodes: dict[frozenset[str], str],
    homes: dict[frozenset[str], tuple[str, str]],
) -> None:
    """Fill in `nodes`, the node of each volume group, by simulating the apps' deploys one by one.

    Data leaves its current node only if the apps cannot run there.
    """
    for spec in _sort_constrained_first(specs):
        slots = [names for _, names in _list_slot_volumes(wanted, spec) if names]
        own = [group for group in nodes if not nodes[group] and any(group & names for names in slots)]
        for tries_home in (True, False) if any(homes[group][1] for group in own) else (False,):
            for group in own:
                _bind_volumes_in_draft(draft, wanted.namespace, group, homes[group][1] if tries_home else "")
            placed = simulate_replica_placement(draft, _strip_spec_for_simulation(spec, len(slots))) if slots else []
            if all(each.node_id for each in placed):
                break
        for names, each in zip(slots, placed, strict=False):
            for group in (group for group in own if each.node_id and not nodes[group] and names & group):
                nodes[group] = str(each.node_id)
                _bind_volumes_in_draft(draft, wanted.namespace, group, nodes[group])


def _bind_volumes_in_draft(draft: Draft, stack: str, group: frozenset[str], node_id: str) -> None:
    for name in sorted(group):
        key = find_volume_key(draft.state, stack, name)
        volume_group.remove_volume_from_group(draft, key)
        for copy in list_live_copies(draft.state, key):
            draft.delete(type(copy), copy.id)
        known = draft.state.volumes.get(key) or Volume(name=key, namespace=stack, created_at_s=0.0)
        draft.put(replace(known, node_id=node_id or None))


def _strip_spec_for_simulation(spec: AppSpec, replicas: int) -> AppSpec:
    """Return the spec without secrets, configs, routes and dependencies, for simulating its placement.

    They do not affect placement, and may not exist until the restore has installed them.
    """
    spec = replace(spec, replicas=replicas, autoscale=None, secrets=[], configs=[], routes=[], depends_on=[])
    return spec.map_side_containers(lambda side: replace(side, secrets=[], configs=[]))


def _find_former_node(wanted: StackContents, group: frozenset[str]) -> str:
    """Return the node on which the saved volumes had their data; "" if that is unknown."""
    return min((wanted.volumes[name].node_id or "" for name in group if name in wanted.volumes), default="")


def _choose_fallback_node(state: State, wanted: StackContents, group: frozenset[str]) -> str:
    """Choose a fallback node, because data is restored even if no app mounts it, or its app fits nowhere."""
    tenant = state.find_required_tenant_label(wanted.namespace)
    former = {wanted.volumes[name].node_id for name in group if name in wanted.volumes}
    fitting = [node.id for node in state.nodes.values() if node.schedulable and node.is_dedicated_to_tenant(tenant)]
    if not fitting:
        raise NoPlace(f"no node is available for volume {min(group)}", is_temporary=True)
    return min(fitting, key=lambda node_id: (node_id not in former, not can_have_pool(state, node_id), node_id))


def _volume_belongs_in_storage_pool(state: State, wanted: StackContents, name: str) -> bool:
    volume = find_volume(state, wanted.namespace, name)
    if volume is not None and (volume.node_id is not None or volume.name in state.volume_policies):
        return is_in_pool(state, volume.name) or find_replication_policy(state, volume.name).needs_storage_pool
    return (wanted.volume_policies.get(name) or make_default_policy(state, name)).needs_storage_pool
