"""The client's part in adopting a compose project: it shows the plan. The project's node does the rest."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hivemind.deploying.events import Notice, Report

if TYPE_CHECKING:
    from api.formats.compose.loader.loading import Project


def report_plan(response: Mapping[str, Any], report: Report) -> None:
    """Report the adoption in the response to a dry run, if it has one."""
    if (plan := response.get("adoption")) is None:
        return
    lines = [f"adopting compose project {response['name']} on node {plan['node_id']}:"]
    lines += [f"  copy {each['source']} to volume {each['volume']}" for each in plan["copies"]]
    lines += [f"  share host path {path}: it is not copied, and both versions use it" for path in plan["host_paths"]]
    lines.append(f"  stop {', '.join(plan['containers'])}, and disable restarts")
    for line in lines:
        report(Notice(line))


def omit_adopted_folders(project: Project, response: Mapping[str, Any]) -> Project:
    """Return `project` without the folders that the node copies, according to the response to a dry run."""
    copied = {each["volume"] for each in (response.get("adoption") or {}).get("copies", ())}
    return replace(project, folders={name: each for name, each in project.folders.items() if name not in copied})
