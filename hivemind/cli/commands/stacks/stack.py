"""The ``hivemind stack`` commands, which deploy, inspect, stop and delete Compose projects."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace
lazy import msgspec

from hivemind.cli.commands.apps.job import print_stack_jobs
from hivemind.cli.commands.backups.clones import clone
from hivemind.cli.commands.stacks import deploys, git
from hivemind.cli.commands.stacks.dockerfile import dockerfile
from hivemind.cli.commands.stacks.previews import previews
from hivemind.cli.commands.stacks.recover import recover
from hivemind.cli.commands.stacks.run import compose_run, run
from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.output.mounts import format_mounts
from hivemind.cli.output.replication import describe_durable_responses
from hivemind.cli.templates.data_loss import add_ignored_yes_option, make_deleted_volume_reporter
from hivemind.cli.templates.list_view import as_list_command
from hivemind.cli.templates.logs import LogSource, add_log_options, print_merged_logs, print_resource_log
from hivemind.cli.templates.request_commands import run_for_each_name
from hivemind.cli.waits.waiting_operations import describe_waiting_operations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.error_text import is_unknown_parameter
from hivemind.client.errors import ApiError
from hivemind.deploying.compose_adoption import prepare_adoption
from hivemind.deploying.compose_files import resolve_stack_name
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.deploy_status import FailureCause, NextStep
from hivemind.deploying.folder_conflict_choices import FolderConflictChoices, make_deploy_command_line
from hivemind.deploying.older_node_fallbacks import send_with_optional_param
from hivemind.deploying.project_deploy import deploy_project, dry_run_project
from hivemind.deploying.project_files import BuildWithoutComposeOptions, read_project
from hivemind.deploying.submission import DeployMode
from hivemind.progress.deploy_changes import show_changes, wait_for_app_change
from hivemind.progress.events import print_event
from hivemind.progress.next_steps import print_next_steps
from hivemind.progress.root_cause import (
    describe_stack_status_and_reason,
    has_root_cause,
    print_failure_details,
    print_next_step,
)
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.failure_impact import print_failure_impact
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import extract_and_print_warnings, format_status, print_in_output_format
lazy from api.formats.compose.files import ComposeFiles
lazy from api.formats.compose.loader.loading import Project
lazy from api.formats.compose.loader.source_files import write
lazy from hivemind.cli.waits.run_logs import print_run_or_history_log
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying import service_selection as stack_services
lazy from hivemind.progress.diagnosis import explain_non_serving_containers

_COLUMNS = {
    "NAME": "name",
    "STATUS": "status",
    "RUNNING": "running_apps",
    "APPS": "apps",
    "COMMIT": "commit",
    "SYNC": "sync",
    "UPDATED": "updated_at",
    "MESSAGE": "problem",
}
_APP_COLUMNS = {
    "NAME": "name",
    "IMAGE": "image",
    "STATUS": "status",
    "RUNNING": "running_replicas",
    "REPLICAS": "replicas",
}


def _add_summary_columns(row: dict[str, Any]) -> dict[str, Any]:
    """Add the summary status, problem and git columns to a stack's row.

    A running stack may still have a problem. For example, a service that was rolled back is running, but not in the
    requested version.
    """
    if summary := row.get("summary"):
        status, text = describe_stack_status_and_reason(summary)
        return {**git.add_git_columns(row), "status": status, "problem": None if summary["tone"] == "good" else text}
    failed = row.get("failed_updates") and f"deploy failed: {', '.join(row['failed_updates'])}"
    problems = (row.get("message"), failed, deploys.describe_unsuccessful_last_deploy(row))
    return {**git.add_git_columns(row), "problem": "; ".join(filter(None, problems)) or None}


def _list_status_lines(row: dict[str, Any], cause: FailureCause | None) -> Iterator[str]:
    """Yield the lines that show the stack's status, its reason, and the details of any failure."""
    if not (summary := row.get("summary")):
        yield deploys.describe_unsuccessful_last_deploy(row) or ""
        return
    status, text = describe_stack_status_and_reason(summary)
    details = cause.details if cause is not None and has_root_cause(summary) else ""
    yield "; ".join(filter(None, (f"{format_status(status)}: {text}", details)))
    if has_root_cause(summary):
        yield row["message"]


def _list_drift_lines(row: dict[str, Any], cause: FailureCause | None) -> Iterator[str]:
    """Yield a line for each unapplied change to a stack, and for each manually changed service.

    Changes that the status summary or the git drift table already shows are skipped.
    """
    # The summary's message names the first unapplied change, but its headline does not.
    is_brief = has_root_cause(row.get("summary") or {})
    failed = () if cause is None else (cause.service, *cause.blocked, *cause.also_failed)
    for each in row.get("unapplied", [])[0 if is_brief else 1 :]:
        # The advice for these would be to deploy the version that has just failed.
        if not (each["kind"] == "update" and each["service"] in failed):
            yield f"unapplied: {each['message']}"
    for each in () if row.get("source") else row.get("manual_changes", ()):
        yield f"manual changes of {each['service']}, which the next deploy reverts: {', '.join(each['fields'])}"


def _print_additional_service_failure(
    session: Session, stack: str, row: dict[str, Any], cause: FailureCause | None
) -> None:
    """Print the failure of the first failed service that the root cause (`cause`) does not already cover.

    The output is the failure reason and the last log lines of one of the service's containers.
    """
    covered = () if cause is None else (cause.service, *cause.also_failed)
    failed = [each["name"] for each in row["services"] if each["status"] == "failed" and each["name"] not in covered]
    if failed:
        for text in session.with_namespace(stack).ask(lambda client: explain_non_serving_containers(client, failed[0]))[
            :1
        ]:
            click.echo(text.lstrip("\n"), err=True)


@click.group()
def stack() -> None:
    """Deploy and manage compose projects. Each stack has its own namespace."""


_FILE = click.Path(path_type=Path)
_OPTIONS = (
    click.argument("name", required=False),
    click.option(
        "--file",
        "-f",
        "--compose-file",
        "-c",
        "files",
        multiple=True,
        type=_FILE,
        help="Compose file, or - for stdin (repeatable; default: compose.yaml and compose.override.yaml).",
    ),
    click.option("--profile", "profiles", multiple=True, help="Also run the services of this profile (repeatable)."),
    click.option("--env-file", "env_files", multiple=True, type=_FILE, help="Variables for the files (default: .env)."),
)


_add_project_options = combine_options(_OPTIONS)


@stack.command()
@_add_project_options
@click.option(
    "--prune/--no-prune",
    default=None,
    help="Delete services that were removed from the files (default: unless all were).",
)
@click.option(
    "--pull",
    type=click.Choice(["always", "missing", "policy", "never"]),
    help="With always, resolve all tags again, and update services that have a new image.",
)
@click.option(
    "--build/--no-build",
    "build",
    default=None,
    help="Build all images again, or none (default: those that are missing or whose files changed).",
)
@click.option("--only", multiple=True, metavar="SERVICE", help="Only this service and its dependencies (repeatable).")
@click.option("--no-deps", is_flag=True, help="With --only: skip the dependencies.")
@click.option("--scale", multiple=True, metavar="SERVICE=N", help="Number of replicas of a service (repeatable).")
@click.option("--force-recreate", is_flag=True, help="Also recreate the containers of unchanged services.")
@click.option(
    "--overwrite",
    multiple=True,
    type=_FILE,
    help="Overwrite this file or directory with yours, even if containers may have changed it (repeatable). A"
    " database in use is replaced only if you name it; its writers are stopped first.",
)
@click.option(
    "--keep", multiple=True, type=_FILE, help="Keep the containers' version of this file or directory (repeatable)."
)
@click.option("--adopt", is_flag=True, help="Take over the running Docker Compose project of this name, with its data.")
@click.option(
    "--allow-disconnect",
    is_flag=True,
    help="With --adopt: accept that containers lose their connections, as while a group of projects moves.",
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait. Without --atomic, apply all changes at once.")
@deploys.add_atomic_option
# Accepted and ignored, because the cluster already shares registry credentials with all nodes.
@click.option("--with-registry-auth", is_flag=True, hidden=True, expose_value=False)
@deploys.make_timeout_option()
@git.add_source_options
@pass_session
def deploy(
    session: Session,
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    prune: bool | None,
    pull: str | None,
    build: bool | None,
    only: Sequence[str],
    no_deps: bool,
    scale: Sequence[str],
    force_recreate: bool,
    overwrite: Sequence[Path],
    keep: Sequence[Path],
    adopt: bool,
    allow_disconnect: bool,
    detach: bool,
    atomic: bool,
    timeout: float,
    **source_options: Any,
) -> None:
    """Deploy or update the project in this directory. NAME defaults to the project's name.

    Without a compose file, this builds its Dockerfile, or a generated one for a static site, Hugo, Node, Python or PHP.
    `--type dockerfile` does so despite a compose file.

    The cluster finishes the deploy or rolls it back, even if this command is interrupted.

    With --repository, the cluster deploys such a project, manifests or a chart from a git repository, now and on each
    push. The flags listed after --repository change individual settings of a git stack and redeploy it.
    """
    if adopt and (only or git.has_git_options(source_options)):
        raise click.UsageError("--adopt takes over a whole project from its folder: omit --only and --repository")
    check = _make_compose_adoption_preparer(session, env_files, build, adopt=adopt, allow_disconnect=allow_disconnect)
    is_build = not files and git.is_working_directory_build(session, name, source_options)
    if git.has_git_options(source_options) and not is_build:
        git.deploy_from_repository(session, name, files, profiles, source_options, detach=detach)
        return
    if pull == "never":
        warn("--pull never is ignored: nodes pull the images that they lack, unless a service has `pull_policy: never`")
    application = BuildWithoutComposeOptions(
        is_chosen=is_build, flags="" if files or adopt else "--type dockerfile --prune", may_replace=bool(prune)
    )
    project, source = read_project(
        name, files, profiles, env_files, session, report=print_event, check=check, application=application
    )
    _warn_if_namespace_differs(session, project.name)
    project = whole = stack_services.override_replica_counts(project, scale)
    if only:
        project, prune = stack_services.select_services(project, only, with_needed=not no_deps), False
    choices = FolderConflictChoices(
        make_deploy_command_line(name, files, profiles, env_files, only=only, prune=prune), overwrite, keep
    )
    mode = DeployMode.from_flags(detach=detach, atomic=atomic or adopt, timeout_s=timeout)
    with deploys.warn_if_submission_interrupted(session, project.name), deploys.report_build_progress() as report:
        submission = deploy_project(
            session,
            project,
            source,
            choices,
            report,
            mode=mode,
            whole=whole,
            prune=prune,
            pull=pull == "always",
            build=build,
            force_recreate=force_recreate,
            adopt=adopt,
        )
    deploys.show_deploy_changes(session, deploys.await_deploy_if_requested(session, submission, mode), mode)


def _warn_if_namespace_differs(session: Session, stack: str) -> None:
    # Following the flag would give existing scripts a second stack, with empty volumes.
    if session.namespace != stack:
        session.warn_of_ignored_namespace(f"the stack is {stack}; the argument NAME chooses another")


def _make_compose_adoption_preparer(
    session: Session, env_files: Sequence[Path], build: bool | None, *, adopt: bool, allow_disconnect: bool
) -> Callable[[Project, Path], Project]:
    if allow_disconnect and not adopt:
        raise click.UsageError("--allow-disconnect needs --adopt")
    if not adopt:
        return lambda project, _: project
    return partial(
        prepare_adoption,
        session,
        report=print_event,
        env_files=env_files,
        build=build,
        allow_disconnect=allow_disconnect,
    )


for command in (
    run,
    compose_run,
    dockerfile,
    previews,
    deploys.wait,
    deploys.cancel,
    deploys.history,
    deploys.rollback,
    clone,
    recover,
    git.detach,
):
    stack.add_command(command)


@stack.command()
@_add_project_options
@click.option("--services", is_flag=True, help="Print only the service names.")
@click.option("--images", is_flag=True, help="Print only the images.")
@click.option("--quiet", "-q", is_flag=True, help="Only validate the files.")
@pass_session
def config(
    session: Session,
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    services: bool,
    images: bool,
    quiet: bool,
) -> None:
    """Print the resolved project, with variables, overrides and defaults applied."""
    document = read_project(name, files, profiles, env_files, report=print_event)[0].document
    if services or images:
        found = document["services"]
        for text in found if services else [each["image"] for each in found.values() if each.get("image")]:
            click.echo(text)
    elif not quiet:
        print_in_output_format("yaml" if session.output == "table" else session.output, document)


@stack.command()
@_add_project_options
@click.option("--prune/--no-prune", default=None, help="As for `stack deploy`.")
@click.option("--build/--no-build", "build", default=None, help="As for `stack deploy`.")
@click.option("--adopt", is_flag=True, help="Show how `stack deploy --adopt` would take over the compose project.")
@click.option("--allow-disconnect", is_flag=True, help="As for `stack deploy`.")
@pass_session
def diff(
    session: Session,
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    prune: bool | None,
    build: bool | None,
    adopt: bool,
    allow_disconnect: bool,
) -> None:
    """Show what a deploy would change, with old and new values."""
    check = _make_compose_adoption_preparer(session, env_files, build, adopt=adopt, allow_disconnect=allow_disconnect)
    project, _ = read_project(name, files, profiles, env_files, session, report=print_event, check=check)
    _warn_if_namespace_differs(session, project.name)
    choices = FolderConflictChoices(make_deploy_command_line(name, files, profiles, env_files, prune=prune))
    show_changes(
        session, dry_run_project(session, project, choices, print_event, prune=prune, build=build, adopt=adopt)
    )


@stack.command()
@click.argument("name", required=False)
@pass_session
def survival(session: Session, name: str | None) -> None:
    """Show what stops in a stack if a node fails, and how to prevent it.

    NAME defaults to the current compose project.
    """
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    answer = session.ask(lambda client: client.get(f"/stacks/{path_part(name)}/survival"))
    print_failure_impact(session.output, answer, is_qualified=False)


def _add_lifecycle_command(verb: str, path: str, text: str) -> None:
    """Add the command that stops, starts or restarts the services of a stack."""

    @stack.command(verb, help=f"{text} NAME defaults to the current compose project.")
    @click.argument("name", required=False)
    @click.option("--detach", "-d", is_flag=True, help="Do not wait for the services.")
    @click.option(
        "--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for each service."
    )
    @pass_session
    def command(session: Session, name: str | None, detach: bool, timeout: float) -> None:
        name = resolve_stack_name(name or session.flagged_namespace or ".")
        answer = session.ask(lambda client: client.post(path.format(name=path_part(name))))
        answer = extract_and_print_warnings(session.output, answer)
        for change in () if detach else answer["objects"]:
            wait_for_app_change(replace(session, namespace=name), change, timeout)
        show_changes(session, answer)


_add_lifecycle_command("stop", "/stacks/{name}/stop", "Stop a stack's services, until `stack start` or a deploy.")
_add_lifecycle_command("start", "/stacks/{name}/start", "Start a stack's stopped or exited services.")
_add_lifecycle_command("restart", "/stacks/{name}/restart", "Replace all containers of a stack.")


@stack.command()
@as_list_command(_COLUMNS, readable=_add_summary_columns, qualified=True, optional=("COMMIT", "SYNC", "MESSAGE"))
def ls(session: Session) -> list[dict[str, Any]]:
    """List stacks."""
    rows = fetch_all_rows(session, "/stacks", "stacks")
    return [row for row in rows if session.flagged_namespace in (None, row["name"])]


def _fetch_scanned_stack(session: Session, name: str) -> Any:
    """Return a stack. For a table, the node first scans its containers for data outside volumes."""
    path = f"/stacks/{path_part(name)}"
    if session.output == "table":
        try:
            return session.ask(lambda client: client.get(path, scan="true"))
        except ApiError as error:
            if not is_unknown_parameter(error, "scan"):
                raise
    return session.ask(lambda client: client.get(path))


@stack.command()
@click.argument("name", required=False)
@pass_session_with_name_output
def info(session: Session, name: str | None) -> None:
    """Show a stack's services (default: the current compose project)."""
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    answer = _fetch_scanned_stack(session, name)
    cause = typed(answer["cause"], FailureCause) if session.output == "table" and answer.get("cause") else None
    if session.output == "table" and answer.get("source"):
        git.print_git_source(answer["source"], explained_run=None if cause is None else cause.run_id)
    for line in filter(None, _list_status_lines(answer, cause)) if session.output == "table" else ():
        print_note(escape_control_sequences(line))
    if cause is not None:
        print_failure_details(name, cause)
        print_next_step(name, cause)
        for service in answer["services"]:
            if service["name"] in cause.blocked and service["status"] == "deploying":
                service["status"] = "blocked"
    if session.output == "table":
        _print_additional_service_failure(session, name, answer, cause)
    for line in _list_drift_lines(answer, cause) if session.output == "table" else ():
        print_note(escape_control_sequences(line))
    for each in (answer.get("data_outside_volumes") or ()) if session.output == "table" else ():
        print_note(escape_control_sequences(f"warning: {each['message']}"))
    if session.output == "table" and (status := answer.get("durable_responses")):
        print_note(describe_durable_responses(status))
    if session.output == "table":
        print_next_steps(typed(answer.get("next_steps", []), list[NextStep]))
    print_in_output_format(session.output, answer["services"] if session.output == "table" else answer, _APP_COLUMNS)
    print_stack_jobs(session.output, answer)
    if session.output == "table" and (mounts := answer.get("mounts")):
        print_note("\n  ".join(["\nMounts:", *format_mounts(mounts)]))
    for line in (
        session.ask(lambda client: describe_waiting_operations(client, name)) if session.output == "table" else ()
    ):
        print_note(line)


@stack.command()
@click.argument("name")
@click.option(
    "--directory", "-d", type=_FILE, help="Write all files to this directory, including .env and referenced files."
)
@pass_session
def export(session: Session, name: str, directory: Path | None) -> None:
    """Show the compose file of a stack's last deploy, with the stack's settings."""
    path = f"/stacks/{path_part(name)}/file"
    found = send_with_optional_param(lambda **flag: session.ask(lambda client: client.get(path, **flag)), "settings")
    if directory is not None:
        try:
            click.echo("\n".join(map(str, write(msgspec.convert(found, ComposeFiles), directory))))
        except OSError as error:
            raise click.ClickException(f"{error.filename}: {error.strerror}") from None
    elif session.output != "table":
        print_in_output_format(session.output, found, {})
    else:
        click.echo(found["file"], nl=not found["file"].endswith("\n"))


@stack.command()
@click.argument("name", nargs=-1)
@click.option("--volumes", "-v", is_flag=True, help="Also delete its volumes and their data, secrets and config files.")
@add_ignored_yes_option
@pass_session
def rm(session: Session, name: Sequence[str], volumes: bool) -> None:
    """Delete stacks (default: the current compose project).

    Their volumes, secrets and config files are kept unless --volumes is given. External ones always stay, as do
    secrets and config files that are still needed. Git deploys stop.
    """

    async def work(client: AsyncRequests, name: str) -> Any:
        path, params = f"/stacks/{path_part(name)}", {"volumes": volumes or None}
        try:
            return (await client.request("DELETE", path, params={**params, "secrets": volumes or None})).data
        except ApiError as error:
            if not is_unknown_parameter(error, "secrets"):
                raise
        warn(f"the secrets and config files of {name} are kept, because the server is older than 0.7.0")
        return (await client.request("DELETE", path, params=params)).data

    stacks = [resolve_stack_name(each) for each in name or [session.flagged_namespace or "."]]
    run_for_each_name(
        session, stacks, work, before_output=make_deleted_volume_reporter(session, stacks if volumes else ())
    )


@stack.command()
@click.argument("name", required=False)
@click.argument("service", nargs=-1)
@click.option("--entry", metavar="NUMBER", help="Show the log of this deploy, build or restore from `history --all`.")
@add_log_options
def logs(session: Session, name: str | None, service: Sequence[str], entry: str | None, **options: Any) -> None:
    """Show the logs of a stack or some of its services, with the container's name on each line.

    Without NAME, or with ., the stack is the current compose project.
    """
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    own = replace(session, namespace=name)
    if entry is not None:
        if service:
            raise click.UsageError("give either SERVICE or --entry")
        print_run_or_history_log(
            session, f"/stacks/{path_part(name)}/history/{path_part(entry)}", follow=options["follow"]
        )
        return
    if options["container"] is not None and not service:
        raise click.UsageError("--container needs SERVICE")
    if service:
        print_merged_logs(own, [LogSource(("apps", each)) for each in service], **options)
    else:
        print_resource_log(session, "stacks", name, **options)
