"""Chooses the node of a folder's new volume. The upload places the volume before the scheduler knows its services."""

from collections.abc import Collection, Mapping, Sequence

from api.deploy_engine.model.desired_state import DesiredObjects
from consensus.model.node import Node
from consensus.model.workload import WorkloadSpec
from consensus.queries.mount_sources.source_homes import map_homes
from consensus.queries.volumes.host_path_homes import find_home_node, may_run_on
from consensus.store.state import State


def choose_upload_nodes(
    state: State, stack: str, wanted: DesiredObjects, host_paths: Mapping[str, Collection[str]], preferred: str
) -> dict[str, str]:
    """Return a node for each volume without data whose services cannot run on every node.

    `host_paths` has the paths that exist on each node. Volumes that a service mounts together get the same node.
    """
    known = {**wanted.volumes, **map_homes(state, stack, (*wanted.volumes, *wanted.external))}
    volumes = {name: volume for name, volume in known.items() if volume.is_bound}
    nodes, chosen = {node.id: node for node in state.nodes.values() if node.schedulable}, dict[str, str]()
    for names, specs in _group_by_shared_volumes(wanted.workloads, volumes):
        bound = {volumes[name].node_id for name in names} - {None}
        fitting = sorted(
            node_id
            for node_id, node in nodes.items()
            if bound <= {node_id} and all(_can_run(state, spec, node, host_paths.get(node_id, ())) for spec in specs)
        )
        if 0 < len(fitting) < len(nodes):
            node_id = preferred if preferred in fitting else fitting[0]
            chosen |= {name: node_id for name in sorted(names) if volumes[name].node_id is None}
    return chosen


def _can_run(state: State, spec: WorkloadSpec, node: Node, paths: Collection[str]) -> bool:
    has_paths = all(path in paths and find_home_node(state, path) in (None, node.id) for path in spec.host_paths)
    return has_paths and may_run_on(state, spec, node)


def _group_by_shared_volumes(
    specs: Sequence[WorkloadSpec], volumes: Collection[str]
) -> list[tuple[set[str], list[WorkloadSpec]]]:
    """Return the groups of volumes that must be on one node, each with the specs that mount them."""
    groups: dict[str, tuple[set[str], list[WorkloadSpec]]] = {}
    for spec in specs:
        names = {mount.name for mount in spec.all_volume_mounts if mount.name in volumes and not mount.per_replica}
        joined = {id(groups[name]): groups[name] for name in names if name in groups}.values()
        group = names.union(*(each for each, _ in joined)), [spec, *(one for _, each in joined for one in each)]
        groups |= dict.fromkeys(group[0], group)
    return list({id(group): group for group in groups.values()}.values())
