"""Warnings about host paths that a stack's services mount.

Authors of compose files often assume that these paths are on their own machine, but they refer to the cluster's nodes.
"""

import re
import shlex
from collections.abc import Iterable

import trio
from msgspec import Struct

from api.containers.fan_out import call_service_on_nodes
from api.dispatch.call import Call
from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.app_spec import AppSpec
from consensus.model.host_path_home import can_have_home
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.node import MAX_HOST_PATHS
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.host_path_homes import find_home_node, may_run_on
from consensus.store.state import State
from runtime.volumes.mounting.host_paths import FIND_PATHS

_SYSTEM_PATH = re.compile(r"/|/(dev|etc|lib|proc|run|sys|usr|var/(lib/docker|log|run))(/.*)?")
"""System paths, for which the author does mean the machine that runs the container."""
_LOOKUP_TIMEOUT_S = 2.0


class FoundHostPaths(Struct, frozen=True):
    """The host paths that exist on each node. `is_complete` says whether all nodes have responded."""

    by_node: dict[str, list[str]] = {}
    is_complete: bool = False


async def find_host_paths(call: Call, apps: Iterable[WorkloadSpec]) -> FoundHostPaths:
    """Ask the nodes which of the host paths that `apps` mount they have."""
    if paths := list(dict.fromkeys(path for app in apps for path in sorted(app.host_paths)))[:MAX_HOST_PATHS]:
        with trio.move_on_after(_LOOKUP_TIMEOUT_S):
            found, silent = await call_service_on_nodes(call.state, call.deps.nodes, None, FIND_PATHS, paths)
            return FoundHostPaths(found, not silent)
    return FoundHostPaths()


def warn_about_host_paths(state: State, apps: Iterable[WorkloadSpec], found: FoundHostPaths) -> list[str]:
    """Return warnings about likely surprises with the host paths that `apps` mount."""
    users: dict[str, list[WorkloadSpec]] = {}
    for app in apps:
        for path in sorted(app.host_paths):
            users.setdefault(path, []).append(app)
    warnings = []
    for path in list(users)[:MAX_HOST_PATHS]:
        names = ", ".join(strip_namespace(app.name) for app in users[path])
        having = [node for node, existing in found.by_node.items() if path in existing]
        start = f"{path} is a path of the nodes, and its files on your machine are not sent"
        way_out = f"run `mkdir -p {shlex.quote(path)}` on the node that is to keep the files, or use a volume"
        is_of_system = _SYSTEM_PATH.fullmatch(normalize_path(path)) is not None
        if not having and found.is_complete:
            warnings.append(f"{start}. No node has it, so {names} will wait" + ("" if is_of_system else f": {way_out}"))
        elif is_of_system:
            continue
        elif not having:
            warnings.append(f"{start}. Until a node has it, {names} will wait: {way_out}")
        else:
            by_place: dict[str, list[str]] = {}
            for app in users[path]:
                place = _describe_place(state, app, normalize_path(path), having)
                by_place.setdefault(place, []).append(strip_namespace(app.name))
            warnings.append(
                ". ".join([start, *(f"{', '.join(apps)} will {place}" for place, apps in by_place.items())])
            )
    return warnings


def _describe_place(state: State, spec: WorkloadSpec, path: str, having: list[str]) -> str:
    """Return on which of the nodes that have the path an app or job will use it, as the end of a sentence."""
    nodes = ", ".join(having[:5]) + (", …" if having[5:] else "")
    kinds = {node_id: state.nodes[node_id].find_path_kind(path) for node_id in having if node_id in state.nodes}
    is_spread = isinstance(spec, AppSpec) and (spec.is_global or spec.max_replicas > 1)
    if state.feature_level < HOST_PATH_HOMES or not can_have_home(path) or "homeless" in kinds.values():
        return f"use the path on {'one of ' if having[1:] else ''}{nodes}"
    if is_spread:
        return f"use the path on {nodes}" + (", and see other files on each node" if having[1:] else "")
    rows = (find_row_by_name(state, table, spec.namespace, strip_namespace(spec.name)) for table in ("apps", "jobs"))
    owner = next((row.name for row in rows if row is not None), "")
    home_id = find_home_node(state, path, owner)
    if home_id is not None and may_run_on(state, spec, state.nodes[home_id]):
        return f"use the path on {home_id}, which has its files" if home_id in having else f"wait for it on {home_id}"
    if not having[1:]:
        return f"use the path on {nodes}"
    return f"use the path on one of {nodes}, preferably one that has files there, and then stay on that node"
