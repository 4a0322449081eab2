"""Decides on which node an app or job must run because of its host paths, and explains that.

The same path is a different directory on each node. So the first placement of a writer records the path's home
(`consensus.apply.host_path_home`), and every later user of that path, a parent or a subdirectory is pinned there. Once
a workload has run, its own recorded node counts, so that it stays with the files that it has seen.

Not pinned are global apps, apps with several replicas, and a replica that may fail over from a lost node. Neither is a
new user whose node affinity or tenant excludes the home, since it asks for another node's directory.
"""

from collections.abc import Collection, Iterable, Iterator
from shlex import quote

from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.affinity import make_affinity_labels, parse_affinity
from consensus.model.app_spec import AppSpec
from consensus.model.backup_selection import is_within
from consensus.model.host_path_home import HostPathHome, can_have_home, index_mounts, list_overlap_terms
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.node import MAX_HOST_PATHS, Node, NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.adoptions import find_adoption_in_progress
from consensus.store import secondary_indexes
from consensus.store.state import State


def find_home_node(state: State, path: str, owner: str = "") -> str | None:
    """Return the node that has the written files of a host path, or None if no single node is recorded.

    With `owner`, the key of an app or job, return the node with the files that this workload uses.
    """
    path = normalize_path(path)
    homes = list_overlapping_homes(state, path)
    nodes = _collect_recorded_nodes(homes, owner) or _collect_home_nodes(homes, path)
    return next(iter(nodes)) if len(nodes) == 1 else None


def list_overlapping_homes(state: State, path: str) -> list[HostPathHome]:
    """Return the homes of a normalized path, of its parents and of the paths inside it, sorted by path."""
    keys = state.find(secondary_indexes.HOMES_BY_PATH_TREE, *list_overlap_terms(path)) if can_have_home(path) else ()
    return [state.host_path_homes[key] for key in keys]


def _collect_recorded_nodes(homes: Iterable[HostPathHome], owner: str) -> set[str | None]:
    return {home.users[owner] for home in homes if owner in home.users}


def _collect_home_nodes(homes: list[HostPathHome], path: str) -> set[str | None]:
    """Return the node of the nearest home that contains `path`, or else the nodes of the homes inside it."""
    containing = [home for home in homes if is_within(path, home.path)]
    return {home.node_id for home in containing[-1:] or homes}


def _list_volume_paths(state: State, spec: WorkloadSpec) -> Iterator[tuple[str, bool]]:
    """Yield the host path and the read-only flag of each mount of a `hostpath` volume."""
    for mount in spec.all_volume_mounts:
        volume = state.volumes.get(mount.name)
        if volume is not None and volume.type == "hostpath":
            yield f"{volume.path}/{mount.sub_path or ''}", mount.read_only


def map_data_paths(state: State, spec: WorkloadSpec) -> dict[str, bool]:
    """Map each normalized host path that `spec` mounts and that can have a home to whether it is mounted writable."""
    mounts = [(bind.host_path, bind.read_only) for _, each in spec.containers for bind in each.binds]
    mounts += _list_volume_paths(state, spec)
    paths: dict[str, bool] = {}
    for text, read_only in mounts:
        if can_have_home(path := normalize_path(text)):
            paths[path] = paths.get(path, False) or not read_only
    return dict(sorted(paths.items()))


def get_owner(state: State, task: Task) -> str:
    """Return the key of the task's app or job. A deployment's hook counts as a part of its app."""
    deployment = state.deployments.get(task.app) if task.run else None
    return task.app if deployment is None else deployment.app


def is_global(state: State, owner: str) -> bool:
    return (app := state.apps.get(owner)) is not None and app.spec.is_global


def has_several_replicas(state: State, owner: str) -> bool:
    return (app := state.apps.get(owner)) is not None and app.spec.max_replicas > 1


def list_bound_volumes(state: State, spec: WorkloadSpec) -> list[Volume]:
    """Return the volumes of the first replica of `spec` whose data is on one node."""
    volumes = (state.volumes.get(mount.name) for mount in spec.resolve_for_replica(1).all_volume_mounts)
    return [volume for volume in volumes if volume is not None and volume.node_id is not None]


def list_volume_users(state: State, volumes: Collection[str]) -> list[WorkloadSpec]:
    """Return the current specs of the apps and jobs whose `list_bound_volumes` has one of `volumes`."""
    apps = [state.apps[key].spec for key in state.find_rows_mounting("apps", volumes)]
    specs = (*apps, *(state.jobs[key].spec for key in state.find_rows_mounting("jobs", volumes)))
    return [spec for spec in specs if any(each.name in volumes for each in list_bound_volumes(state, spec))]


def may_run_on(state: State, spec: WorkloadSpec, node: Node) -> bool:
    """Return whether the node affinity and the tenant of `spec` allow the node."""
    try:
        terms = parse_affinity(spec.node_affinity or "")
    except ValueError:
        return False
    tenant = state.find_required_tenant_label(spec.namespace)
    return node.is_dedicated_to_tenant(tenant) and all(term.holds(make_affinity_labels(node)) for term in terms)


def map_pinned_paths(state: State, task: Task) -> dict[str, str]:
    """Map each host path that pins the task to the node on which the task must run."""
    owner = get_owner(state, task)
    if not state.host_path_homes or is_global(state, owner) or has_several_replicas(state, owner):
        return {}
    spec = state.resolve_task_spec(task)
    paths = map_data_paths(state, spec)
    if not paths or find_adoption_in_progress(state, spec.namespace) is not None:
        return {}  # An adopted project's files are on the node on which it ran.
    volumes = list_bound_volumes(state, spec)
    pins = {path: _find_pin(state, task, spec, volumes, path, writes=writes) for path, writes in paths.items()}
    return {path: node_id for path, node_id in pins.items() if node_id is not None}


def _find_pin(
    state: State, task: Task, spec: WorkloadSpec, volumes: list[Volume], path: str, *, writes: bool
) -> str | None:
    homes = list_overlapping_homes(state, path)
    if any(each.type == "hostpath" and is_within(path, normalize_path(each.path or "")) for each in volumes):
        return None  # The volume names its own node.
    owner = get_owner(state, task)
    left = task.failover_from if is_lost(state, task.failover_from) else ""
    recorded = _collect_recorded_nodes((home for home in homes if home.node_id is not None), owner) - {left}
    home_nodes = _collect_home_nodes([home for home in homes if home.node_id != left], path)
    home_id = next(iter(home_nodes)) if len(home_nodes) == 1 else None
    if home_id is not None and not may_run_on(state, spec, state.nodes[home_id]):
        home_id = None
    if not recorded:
        return home_id
    if len(recorded) > 1:
        return None
    own_id = str(recorded.pop())
    # A reader that has only seen an empty directory has nothing to lose by joining the writer.
    # The same holds if it only now becomes a writer, so that its node is no home.
    was_reader = not writes or all(home.node_id != own_id for home in homes)
    has_seen_nothing = was_reader and state.nodes[own_id].find_path_kind(path) == "empty"
    return home_id if home_id and has_seen_nothing and all(each.node_id == home_id for each in volumes) else own_id


def is_lost(state: State, node_id: str) -> bool:
    return (node := state.nodes.get(node_id)) is not None and node.status is NodeStatus.LOST


def map_path_users(state: State, path: str) -> dict[str, WorkloadSpec]:
    """Return the current spec of each app and job that mounts a normalized path, a parent of it or a path inside it.

    Global apps are left out, because they use each node's own directory.
    """
    terms = list_overlap_terms(path)
    volumes = state.find(secondary_indexes.VOLUMES_BY_PATH_TREE, *terms)
    rows: list[WorkloadSpec] = [
        getattr(state, table)[key].spec
        for table in ("apps", "jobs")
        for key in (
            *state.find(secondary_indexes.BY_PATH_TREE[table], *terms),
            *state.find_rows_mounting(table, volumes),
        )
    ]
    return {
        spec.name: spec
        for spec in sorted(rows, key=lambda spec: spec.name)
        if not is_global(state, spec.name) and list_overlapping_mounts(state, spec, path)
    }


def list_overlapping_mounts(state: State, spec: WorkloadSpec, path: str) -> list[bool]:
    """Return whether `spec` writes, for each way in which it mounts `path`: itself, a parent or the paths inside it."""
    indexes = spec.bind_index, index_mounts(_list_volume_paths(state, spec))
    return [index[term] for term in list_overlap_terms(path) for index in indexes if term in index]


def list_placed_tasks(state: State, owner: str, path: str) -> list[Task]:
    """Return the tasks of `owner` that have a node and mount `path` or a nested path, the most relevant last."""
    tasks = (
        task
        for task in state.list_app_tasks(owner)
        if task.node_id in state.nodes and list_overlapping_mounts(state, state.resolve_task_spec(task), path)
    )
    return sorted(
        tasks, key=lambda task: (task.status.started_at_s is not None, task.wanted, task.created_at_s, task.id)
    )


def list_unchecked_paths(state: State, task: Task) -> frozenset[str]:
    """Return the task's host paths, as spelled in its spec, that a schedulable node has yet to check for files."""
    owner = get_owner(state, task)
    if state.feature_level < HOST_PATH_HOMES or is_global(state, owner) or has_several_replicas(state, owner):
        return frozenset()
    spec = state.resolve_task_spec(task)
    nodes = [node for node in state.nodes.values() if node.schedulable and len(node.host_paths) < MAX_HOST_PATHS]
    return frozenset(
        path
        for path in spec.host_paths | state.list_per_node_volume_paths(spec)
        if can_have_home(normalize_path(path)) and any(path not in node.host_paths for node in nodes)
    )


class NodePreferences:
    """Ranks the nodes for tasks with host paths that no home pins. It caches its results for one state."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_path: dict[str, list[frozenset[str]]] = {}

    def list_preferred_nodes(self, task: Task) -> tuple[frozenset[str], ...]:
        """Return the sets of nodes that the task should prefer, the most important first.

        The order is: where it ran before, where others have written, where there are files, and where the other users
        of its paths can run.
        """
        state = self._state
        owner = get_owner(state, task)
        if state.feature_level < HOST_PATH_HOMES or is_global(state, owner):
            return ()
        own, written, filled, others = (list[Collection[str | None]]() for _ in range(4))
        for path, writes in map_data_paths(state, state.resolve_task_spec(task)).items():
            homes = list_overlapping_homes(state, path)
            if has_several_replicas(state, owner):
                written += [] if writes else [_collect_home_nodes(homes, path)]
                continue
            kinds = {node.id: node.find_path_kind(path) for node in state.nodes.values()}
            placed = {each.node_id for each in list_placed_tasks(state, owner, path)[-1:]}
            former = _collect_recorded_nodes(homes, owner) or placed
            own.append([each for each in former if writes or kinds[str(each)] != "empty"])
            written.append({node_id for home in homes for node_id in home.node_ids})
            filled.append([node_id for node_id, kind in kinds.items() if kind == "files"])
            if "homeless" not in kinds.values():
                others += self._list_nodes_of_users(path)
        tiers = (frozenset(filter(None, nodes)) for nodes in (*own, *written, *filled, *others))
        return tuple(dict.fromkeys(filter(None, tiers)))

    def _list_nodes_of_users(self, path: str) -> list[frozenset[str]]:
        """Return the nodes to which the users of a written path are tied, and then those on which they run."""
        if path not in self._by_path:
            state = self._state
            specs = [
                each for name, each in map_path_users(state, path).items() if not has_several_replicas(state, name)
            ]
            if not any(any(list_overlapping_mounts(state, spec, path)) for spec in specs):
                specs = []
            tiers: list[Collection[str | None]] = [
                *([volume.node_id for volume in list_bound_volumes(state, spec)] for spec in specs),
                *(
                    [node.id for node in state.nodes.values() if may_run_on(state, spec, node)]
                    for spec in specs
                    if spec.node_affinity
                ),
                *([task.node_id for task in list_placed_tasks(state, spec.name, path)] for spec in specs),
            ]
            self._by_path[path] = list(dict.fromkeys(frozenset(filter(None, nodes)) for nodes in tiers))
        return self._by_path[path]


def depends_on_local_files(state: State, spec: AppSpec, tasks: Collection[Task]) -> bool:
    """Return whether the placed replicas of an app would miss the files of its host paths on another node.

    The replicas of an app with several are interchangeable, unless they read what another workload writes.
    """
    return any(
        state.nodes[str(task.node_id)].find_path_kind(path) != "homeless"
        for path, writes in map_data_paths(state, spec).items()
        if spec.max_replicas <= 1 or (not writes and list_overlapping_homes(state, path))
        for task in tasks
    )


def list_paths_used_on(state: State, node_id: str) -> list[str]:
    """Return the written host paths whose files an existing app or job has on the node."""
    return [
        path
        for path in state.find(secondary_indexes.HOMES_BY_NODE, node_id)
        if any(state.host_path_homes[path].users.get(owner) == node_id for owner in map_path_users(state, path))
    ]


def suggest_path_move(*paths: str, apps: str = "the apps") -> str:
    """Return the advice on using host paths on another node. `apps` are the words for the apps to stop."""
    commands = " and ".join(f"`hivemind volume move {quote(path)} NODE`" for path in paths)
    return f"stop {apps} that use them, put the files on another node and run {commands}"


def format_workloads(state: State, owners: Iterable[str]) -> str:
    """Return the names of apps and jobs for a message, each with its namespace."""
    rows = (state.apps.get(owner) or state.jobs.get(owner) for owner in owners)
    names = sorted(f"{row.spec.namespace}/{strip_namespace(row.name)}" for row in rows if row is not None)
    return ", ".join(names[:10]) + (", …" if names[10:] else "")
