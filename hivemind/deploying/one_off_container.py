"""Prepare a one-off container of a compose project: build images, copy folders, and start dependencies."""

from contextlib import ExitStack
from typing import Any

from hivemind.client.address import path_part
from hivemind.deploying.connection import Connection
from hivemind.deploying.events import DeployWarning, Report
from hivemind.deploying.folder_conflict_choices import FolderConflictChoices
from hivemind.deploying.project_deploy import sync_folders_to_volumes
from hivemind.deploying.service_selection import select_services
lazy from api.formats.compose.loader.loading import Project
lazy from hivemind.deploying import builds


def prepare_one_off_container(
    connection: Connection,
    project: Project,
    service: str,
    choices: FolderConflictChoices,
    report: Report,
    *,
    dependencies: bool,
    build: bool,
    pull: bool,
    inspect: bool,
) -> dict[str, Any]:
    """Prepare a one-off container of `service`, and return the response of `POST /stacks/NAME/prepare-run`.

    With `build`, images are rebuilt even if they are up to date. Raises DeployError or ClientError.
    """
    own, chosen = connection.with_namespace(project.name), select_services(project, [service], with_needed=dependencies)
    with ExitStack() as clones:
        wanted = builds.list_builds(project, clones, report, chosen.document["services"])
        builds.build_images(own, list(builds.find_outdated_builds(own, wanted, again=build)), report)
    if chosen.folders:
        changes, _ = sync_folders_to_volumes(own, chosen, choices, report, dry_run=False)
        for name in sorted(name for name, change in changes.items() if change == "update"):
            report(
                DeployWarning(
                    f"deployed services that mount volume {name} see your edits, too, as under docker compose;"
                    f" `hivemind stack restart {project.name}` restarts them, which the next deploy may not do"
                )
            )
    body = {
        "compose": builds.replace_builds_with_images(project).document_for_deploy,
        "service": service,
        "decrypted": project.decrypted,
        "dependencies": dependencies,
        "pull": pull,
        "inspect": inspect,
    }
    answer = own.ask(lambda client: client.post(f"/stacks/{path_part(project.name)}/prepare-run", body))
    for warning in answer["warnings"]:
        report(DeployWarning(warning))
    return dict(answer)
