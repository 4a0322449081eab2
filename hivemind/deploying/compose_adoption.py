"""The client side of adoption, in which a stack takes over a project that is running under docker compose.

This module prepares the project for the request, and shows the adoption plan.
"""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.connection import Connection
from hivemind.deploying.events import DeployWarning, Notice, Report
from runtime.portable_files import make_relative
lazy from api.formats.compose.loader.built_images import get_service_image_name
lazy from api.formats.compose.loader.loading import Project
lazy from consensus.model.cluster_image import tagged


def prepare_adoption(
    connection: Connection,
    project: Project,
    folder: Path,
    *,
    report: Report,
    env_files: Sequence[Path],
    build: bool | None,
    allow_disconnect: bool,
) -> Project:
    """Prepare `project` for taking over its running docker compose containers, and return it.

    The returned project includes the adoption request and the host paths that stay shared. Its services use their
    running images instead of being built. Pass this function to `read_project` as the `check` callback. The last
    arguments are the flags of ``stack deploy``. Raises ClientError.
    """
    services = dict(project.document["services"])
    path, query = (
        f"/stacks/{path_part(project.name)}/adoption",
        {"directory": str(folder), "services": ",".join(services)},
    )
    try:
        inputs = connection.ask(lambda client: client.get(path, **query))
    except ApiError as error:
        if error.status != 404:
            raise
        report(DeployWarning("before version 0.8.0, a node does not check for shared networks and folders: upgrade it"))
        return project
    if inputs["node_id"] is None:
        return project
    for name, service in project.document["services"].items():
        running = inputs["images"].get(name)
        if build or not (running and service.get("build")) or service.get("pull_policy") in ("build", "always"):
            continue
        if not service.get("image") or tagged(get_service_image_name(project.name, name, service)) == tagged(running):
            services[name] = {key: value for key, value in service.items() if key != "build"} | {"image": running}
            report(Notice(f"{name} keeps its running image; --build, or the next deploy, builds it"))
    request = {
        "allow_disconnect": allow_disconnect,
        "directory": str(folder),
        "built_images": [
            get_service_image_name(project.name, name, each) for name, each in services.items() if each.get("build")
        ],
        "files": sorted(make_relative(Path(os.path.abspath(each)), folder) for each in project.files),
        "env_files": [make_relative(Path(os.path.abspath(each)), folder) for each in env_files],
    }
    shared = frozenset(Path(os.path.normpath(folder / each)) for each in inputs["shared_paths"])
    return replace(project, document={**project.document, "services": services}, adoption=request, shared_paths=shared)


def add_folders_to_adoption(project: Project) -> Project:
    """Add the project's mounted folders to its adoption request, so that the node can match them by path."""
    if project.adoption is None:
        return project
    top = Path(project.adoption["directory"])
    folders = {name: make_relative(each.path, top) for name, each in project.folders.items()}
    return replace(project, adoption={**project.adoption, "folders": folders})


def report_adoption_plan(response: Mapping[str, Any], report: Report) -> None:
    """Report the adoption plan from a dry-run response, if it contains one."""
    if (plan := response.get("adoption")) is None:
        return
    lines = [f"adopting compose project {plan.get('project') or response['name']} on node {plan['node_id']}:"]
    lines += [f"  copy {each['source']} to volume {each['volume']}" for each in plan["copies"]]
    lines += [f"  share host path {path}: it is not copied, and both versions use it" for path in plan["host_paths"]]
    lines.append(f"  stop {', '.join(plan['containers'])}, and disable restarts")
    for line in lines:
        report(Notice(line))


def omit_folders_adopted_by_node(project: Project, response: Mapping[str, Any]) -> Project:
    """Return `project` without the folders that need no upload.

    According to the dry-run `response`, the node either copies these folders itself or uses them in place.
    """
    plan = response.get("adoption") or {}
    copied = {*(each["volume"] for each in plan.get("copies", ())), *plan.get("in_place", ())}
    return replace(project, folders={name: each for name, each in project.folders.items() if name not in copied})
