"""Deploy a compose project: build its images, copy its folders, and submit its services."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.deploying.compose_adoption import (
    add_folders_to_adoption,
    omit_folders_adopted_by_node,
    report_adoption_plan,
)
from hivemind.deploying.connection import Connection
from hivemind.deploying.errors import DeployError
from hivemind.deploying.events import BuildsFinished, DeployWarning, Notice, Report, ignore_event
from hivemind.deploying.folder_conflict_choices import FolderConflictChoices
from hivemind.deploying.mount_homes import fetch_volumes
from hivemind.deploying.older_node_fallbacks import put_stack_with_fallbacks
from hivemind.deploying.submission import DeployMode, SubmittedDeploy, submit_deploy
lazy from api.formats.compose.loader.loading import Project
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying import builds, folder_sync


def deploy_project(
    connection: Connection,
    project: Project,
    source: dict[str, Any],
    choices: FolderConflictChoices,
    report: Report,
    *,
    mode: DeployMode,
    whole: Project | None = None,
    prune: bool | None = None,
    pull: bool = False,
    build: bool | None = None,
    force_recreate: bool = False,
    adopt: bool = False,
    build_args: Mapping[str, str] = {},
) -> SubmittedDeploy:
    """Build the images, copy the folders, and submit the deploy without waiting for it to finish.

    `whole` is the project including the services that were not selected, whose images may be needed as base images. For
    `build_args`, see `list_builds`. The other arguments are the flags of ``stack deploy``. Raises DeployError or
    ClientError.
    """

    def check(project: Project, report: Report) -> dict[str, Any]:
        """Send a dry run, and return its response."""
        send = partial(
            _send_deploy, connection, project, report, prune=prune, pull=pull and adopt, adopt=adopt, dry_run=True
        )
        return submit_deploy(project.name, send, mode).response

    project = add_folders_to_adoption(project)
    own, services = connection.with_namespace(project.name), project.document["services"]
    with ExitStack() as clones:
        wanted = [] if build is False else builds.list_builds(whole or project, clones, report, services, build_args)
        pending = list(builds.find_outdated_builds(own, wanted, again=bool(build)))
        if pending:
            check(builds.replace_builds_with_images(project, pending), ignore_event)
            try:
                builds.build_images(own, pending, report)
            except DeployError as error:
                error.args = (f"{error}\nNothing was deployed.\nNext: correct the cause above, then deploy again",)
                raise
            report(BuildsFinished())
    project = builds.replace_builds_with_images(project)
    has_binds = any(each["type"] == "bind" for service in services.values() for each in service.get("volumes", ()))
    # Do a dry run first, because folder edits cannot be rolled back. It also reports which services will wait for host
    # paths.
    plan = check(project, report) if project.folders or has_binds or force_recreate or adopt else {"objects": []}
    apps = {each["name"] for each in plan["objects"] if each["kind"] == "app" and each["change"] != "delete"}
    report_adoption_plan(plan, report)
    project, nodes = omit_folders_adopted_by_node(project, plan), plan.get("volume_nodes", {})
    project = replace(
        project, folders={key: replace(it, node_id=nodes.get(key)) for key, it in project.folders.items()}
    )
    has_folders = project.folders or choices.overwrite or choices.keep
    copied, readers = (
        sync_folders_to_volumes(own, project, choices, report, dry_run=False) if has_folders else ({}, set())
    )
    # Not every service is an app: some are sidecars, and Traefik is replaced by routes.
    restart = sorted(apps if force_recreate else apps & readers)
    send = partial(_send_deploy, connection, project, report, prune=prune, pull=pull, adopt=adopt, source=source)
    submission = submit_deploy(project.name, send, mode, restart=restart)
    _report_compose_differences(submission.response, report)
    # If the cluster recorded the deploy, it already restarted the services in the same commit.
    if restarted := _add_folder_changes_to_response(
        submission.response, copied, restart if submission.number is None else ()
    ):
        own.ask(lambda client: _restart_apps(client, restarted))
    return submission


def dry_run_project(
    connection: Connection,
    project: Project,
    choices: FolderConflictChoices,
    report: Report,
    *,
    prune: bool | None,
    build: bool | None,
    adopt: bool = False,
) -> dict[str, Any]:
    """Do a dry run of deploying the project, and return the response, including the fields that would change."""
    own, project = connection.with_namespace(project.name), add_folders_to_adoption(project)
    with ExitStack() as clones:
        wanted = [] if build is False else builds.list_builds(project, clones, report)
        pending = list(builds.find_outdated_builds(own, wanted, again=bool(build)))
    answer = _send_deploy(
        connection,
        builds.replace_builds_with_images(project, pending),
        report,
        {},
        prune=prune,
        adopt=adopt,
        dry_run=True,
    )
    builds.label_unbuilt_images_in_plan(answer)
    report_adoption_plan(answer, report)
    project = omit_folders_adopted_by_node(project, answer)
    _report_compose_differences(answer, report)
    if project.folders:
        _add_folder_changes_to_response(answer, *sync_folders_to_volumes(own, project, choices, report, dry_run=True))
    return answer


async def _restart_apps(client: AsyncRequests, names: Sequence[str]) -> None:
    for name in names:
        await client.post("/restart", {"name": name})


def sync_folders_to_volumes(
    connection: Connection, project: Project, choices: FolderConflictChoices, report: Report, *, dry_run: bool
) -> tuple[dict[str, str], set[str]]:
    """Sync the project's mounted folders to their volumes.

    Returns the change to each volume ("create" or "update"), and the services whose containers must be replaced as a
    result.
    """
    folder_sync.validate_conflict_choices(project, choices)
    volumes = fetch_volumes(connection, project.name)
    homes = {each["name"]: folder_sync.ALL_NODES if each["type"] == "folder" else each["node_id"] for each in volumes}
    # The cluster does not manage the files in other types of volume.
    others = {volume["name"] for volume in volumes if volume["type"] not in ("local", "folder")}
    project = replace(project, folders={name: each for name, each in project.folders.items() if name not in others})
    lost = {volume["name"] for volume in volumes if volume.get("status") in ("missing", "unreachable")}
    edits = connection.run(
        lambda client: folder_sync.compare_folders_with_volumes(
            client, project, homes, choices, report, lost=lost, dry_run=dry_run
        )
    )
    changes = {name: "update" for name, each in edits.items() if each.will_change_files}
    if dry_run:
        for problem in folder_sync.list_unresolved_edits(edits):
            report(DeployWarning(f"a deploy would fail: {problem}"))
    else:
        folder_sync.reject_unresolved_edits(edits)
        filled = connection.run(
            lambda client: folder_sync.fill_empty_volumes(client, project, homes, report, is_commit=choices.is_commit)
        )
        changes |= {name: "update" if name in homes else "create" for name in filled}
        connection.run(lambda client: folder_sync.copy_local_edits_to_volumes(client, edits, report))
    return changes, folder_sync.list_services_to_restart(project, edits)


def _add_folder_changes_to_response(
    answer: dict[str, Any], volumes: Mapping[str, str], restarted: Collection[str]
) -> list[str]:
    """Add the folder sync's effects to the deploy response `answer`, in place.

    Each volume in `volumes` gets the change given there. Apps in `restarted` that have no other change are marked as
    restarted, and their names are returned.
    """
    names = []
    for change in answer["objects"]:
        if change["kind"] == "volume" and change["name"] in volumes:
            change["change"] = volumes[change["name"]]
        elif (change["kind"], change["change"]) == ("app", "none") and change["name"] in restarted:
            change["change"] = "restart"
            names.append(change["name"])
    return names


def _send_deploy(
    connection: Connection,
    project: Project,
    report: Report,
    fields: Mapping[str, Any],
    *,
    prune: bool | None,
    pull: bool = False,
    adopt: bool = False,
    dry_run: bool = False,
    source: dict[str, Any] | None = None,
) -> dict[str, Any]:
    body: dict[str, Any] = {"compose": project.document_for_deploy, "source": source, "dry_run": dry_run, **fields}
    # On older clusters, a deploy is sent in two stages. The last stage repeats the first, which already resolved the
    # tags and reported the warnings.
    if fields.get("stage") == "last":
        pull, report = False, ignore_event
    # Omit unset fields, because older versions reject both null and `pull`.
    body |= {"decrypted": project.decrypted} if project.decrypted else {}
    body |= ({} if prune is None else {"prune": prune}) | ({"pull": True} if pull else {})
    body |= {"adopt": True} if adopt else {}
    body |= {} if project.adoption is None else {"adopt_options": project.adoption}
    if project.mounts is not None and project.mounts.sources:
        # The mounts themselves are in the project.
        body["mount_facts"] = msgspec.to_builtins(replace(project.mounts, mounts=[]))
    body |= {"variables": project.stack_variables} if project.stack_variables else {}
    answer = connection.ask(
        lambda client: put_stack_with_fallbacks(client, f"/stacks/{path_part(project.name)}", body, report)
    )
    for warning in answer["warnings"]:
        report(DeployWarning(warning))
    return dict(answer)


def _report_compose_differences(answer: dict[str, Any], report: Report) -> None:
    """On a stack's first deploy, tell the user how Hivemind generally differs from docker compose."""
    if {each["change"] for each in answer["objects"] if each["kind"] == "app"} == {"create"}:
        report(
            Notice(
                "note: unlike under docker compose, services start again after a power cut even without `restart`, a"
                " restart creates new containers, so only files in volumes survive it, and a new or changed service"
                " gets the newest image of its tag"
            )
        )
