"""Warnings about host paths that a stack's services mount.

Authors of compose files often assume that these paths are on their own machine, but they refer to the cluster's nodes.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable

import trio

from api.containers.fan_out import call_service_on_nodes
from api.dispatch.call import Call
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.node import MAX_HOST_PATHS
from consensus.model.workload import WorkloadSpec
from runtime.volumes.mounting.host_paths import FIND_PATHS

_SYSTEM_PATH = re.compile(r"/|/(dev|etc|lib|proc|run|sys|usr|var/(lib/docker|log|run))(/.*)?")
"""System paths, for which the author does mean the machine that runs the container."""
_LOOKUP_TIMEOUT_S = 2.0


async def warn_about_host_paths(call: Call, apps: Iterable[WorkloadSpec]) -> list[str]:
    """Check which nodes have the host paths that `apps` mount, and return warnings about likely surprises."""
    users: dict[str, list[str]] = {}
    for app in apps:
        for path in sorted(app.host_paths):
            users.setdefault(path, []).append(strip_namespace(app.name))
    if not users:
        return []
    paths = list(users)[:MAX_HOST_PATHS]
    found: dict[str, list[str]] = {}
    is_known = False
    with trio.move_on_after(_LOOKUP_TIMEOUT_S):
        found, silent = await call_service_on_nodes(call.state, call.deps.nodes, None, FIND_PATHS, paths)
        is_known = not silent
    warnings = []
    for path in paths:
        names, having = ", ".join(users[path]), [node for node, existing in found.items() if path in existing]
        start = f"{path} is a path of the nodes, and its files on your machine are not sent"
        way_out = f"run `mkdir -p {shlex.quote(path)}` on the node that is to keep the files, or use a volume"
        is_of_system = _SYSTEM_PATH.fullmatch(normalize_path(path)) is not None
        if not having and is_known:
            warnings.append(f"{start}. No node has it, so {names} will wait" + ("" if is_of_system else f": {way_out}"))
        elif is_of_system:
            continue
        elif not having:
            warnings.append(f"{start}. Until a node has it, {names} will wait: {way_out}")
        else:
            nodes = ", ".join(having[:5]) + (", …" if having[5:] else "")
            warnings.append(f"{start}. {names} will use the path on {'one of ' if having[1:] else ''}{nodes}")
    return warnings
