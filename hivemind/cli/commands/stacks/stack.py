"""``hivemind stack …``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from hivemind.cli.commands.apps.job import print_stack_jobs
from hivemind.cli.commands.backups.clones import clone
from hivemind.cli.commands.stacks import deploys, git
from hivemind.cli.commands.stacks.previews import previews
from hivemind.cli.commands.stacks.run import compose_run, run
from hivemind.cli.connection.session import Session, details_options, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.seconds import Seconds
from hivemind.cli.output.replication import describe_durability
from hivemind.cli.templates.logs import LogSource, log_options, print_all_logs, print_logs
from hivemind.cli.templates.rows import list_options
from hivemind.cli.templates.verbs import run_for_each
from hivemind.client.address import path_part
from hivemind.deploying.compose_files import resolve_stack
from hivemind.deploying.conflict_choices import ConflictChoices, make_deploy_command
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.project import deploy_project, plan_project
from hivemind.deploying.project_files import read_project
from hivemind.deploying.submission import DeployMode
from hivemind.terminal.printing import show
from hivemind.terminal.remarks import print_remark, warn
from hivemind.terminal.survival import print_survival
from hivemind.terminal.terminal_text import escape_controls
from hivemind.watching.changes import show_changes, wait_for
from hivemind.watching.events import print_event

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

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


def _summarise(row: dict[str, Any]) -> dict[str, Any]:
    """Services that were rolled back run, but the stack is not what was asked for."""
    failed = row.get("failed_updates") and f"deploy failed: {', '.join(row['failed_updates'])}"
    problems = (row.get("message"), failed, deploys.describe_deploy(row))
    return {**git.summarise_source(row), "problem": "; ".join(filter(None, problems)) or None}


@click.group()
def stack() -> None:
    """Run the services of compose files. Each stack is in a namespace of its own."""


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
    "--prune/--no-prune", default=None, help="Delete services that left the files (default: unless all of them did)."
)
@click.option(
    "--pull",
    type=click.Choice(["always", "missing", "policy", "never"]),
    help="With always, look up all tags, and update the services that have a new image.",
)
@click.option(
    "--build/--no-build",
    "build",
    default=None,
    help="Build all images again, or none (default: those that are missing or whose files changed).",
)
@click.option("--only", multiple=True, metavar="SERVICE", help="Only this service and what it needs (repeatable).")
@click.option("--no-deps", is_flag=True, help="With --only: not what the services need.")
@click.option("--scale", multiple=True, metavar="SERVICE=N", help="Number of replicas of a service (repeatable).")
@click.option("--force-recreate", is_flag=True, help="Replace the containers of unchanged services, too.")
@click.option(
    "--overwrite",
    multiple=True,
    type=_FILE,
    help="Where containers may have changed this file or folder, replace theirs by yours (repeatable).",
)
@click.option("--keep", multiple=True, type=_FILE, help="The same, but keep theirs (repeatable).")
@click.option("--detach", "-d", is_flag=True, help="Do not wait. Without --atomic, apply all changes at once.")
@deploys.add_atomic_option
# The cluster has the logins for all nodes.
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
    detach: bool,
    atomic: bool,
    timeout: float,
    **source_options: Any,
) -> None:
    """Deploy a compose project, or update it. NAME is by default that of the project.

    The cluster finishes the deploy or rolls it back, even if this command is interrupted.

    With --repository, the cluster deploys the compose file, manifests or chart in a git repository, now and after each
    push. The flags after --repository change single settings of such a stack, and deploy it again.
    """
    if git.is_from_repository(source_options):
        git.deploy_from_repository(session, name, files, profiles, source_options, detach=detach)
        return
    from hivemind.deploying import services as stack_services

    if pull == "never":
        warn("--pull never is ignored: nodes pull the images that they lack, unless a service has `pull_policy: never`")
    project, source = read_project(name, files, profiles, env_files, session, report=print_event)
    project = whole = stack_services.scale_services(project, scale)
    if only:
        project, prune = stack_services.select_services(project, only, with_needed=not no_deps), False
    choices = ConflictChoices(
        make_deploy_command(name, files, profiles, env_files, only=only, prune=prune), overwrite, keep
    )
    mode = DeployMode.from_flags(detach=detach, atomic=atomic, timeout_s=timeout)
    with deploys.explain_lost_response(session, project.name):
        submission = deploy_project(
            session,
            project,
            source,
            choices,
            print_event,
            mode=mode,
            whole=whole,
            prune=prune,
            pull=pull == "always",
            build=build,
            force_recreate=force_recreate,
        )
    show_changes(session, deploys.conclude(session, submission, mode))


for command in (
    run,
    compose_run,
    previews,
    deploys.wait,
    deploys.cancel,
    deploys.history,
    deploys.rollback,
    clone,
    git.detach,
):
    stack.add_command(command)


@stack.command()
@_add_project_options
@click.option("--services", is_flag=True, help="Print only the names of the services.")
@click.option("--images", is_flag=True, help="Print only the images.")
@click.option("--quiet", "-q", is_flag=True, help="Print nothing: only check the files.")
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
    """Print the project as a deploy reads it: with variables, overrides and defaults filled in."""
    document = read_project(name, files, profiles, env_files, report=print_event)[0].document
    if services or images:
        found = document["services"]
        for text in found if services else [each["image"] for each in found.values() if each.get("image")]:
            click.echo(text)
    elif not quiet:
        show("yaml" if session.output == "table" else session.output, document)


@stack.command()
@_add_project_options
@click.option("--prune/--no-prune", default=None, help="As for deploy.")
@click.option("--build/--no-build", "build", default=None, help="As for deploy.")
@pass_session
def diff(
    session: Session,
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    prune: bool | None,
    build: bool | None,
) -> None:
    """Show what a deploy would change in what runs, with the old and new values of fields."""
    project, _ = read_project(name, files, profiles, env_files, session, report=print_event)
    choices = ConflictChoices(make_deploy_command(name, files, profiles, env_files, prune=prune))
    show_changes(session, plan_project(session, project, choices, print_event, prune=prune, build=build))


@stack.command()
@click.argument("name", required=False)
@pass_session
def survival(session: Session, name: str | None) -> None:
    """Show what stops in a stack if a machine dies, and what would prevent that.

    NAME is by default that of the compose file here.
    """
    name = resolve_stack(name or ".")
    answer = session.ask(lambda client: client.get(f"/stacks/{path_part(name)}/survival"))
    print_survival(session.output, answer, is_qualified=False)


def _add_verb(verb: str, path: str, text: str) -> None:
    """Add the command that stops, starts or restarts the services of a stack."""

    @stack.command(verb, help=f"{text} NAME is by default that of the compose file here.")
    @click.argument("name", required=False)
    @click.option("--detach", "-d", is_flag=True, help="Do not wait for the services.")
    @click.option("--timeout", type=Seconds(), default=300.0, show_default=True, help="Seconds to wait for each one.")
    @pass_session
    def command(session: Session, name: str | None, detach: bool, timeout: float) -> None:
        name = resolve_stack(name or ".")
        answer = session.ask(lambda client: client.post(path.format(name=path_part(name))))
        for change in () if detach else answer["objects"]:
            wait_for(replace(session, namespace=name), change, timeout)
        show_changes(session, answer)


_add_verb("stop", "/stacks/{name}/stop", "Stop the services of a stack, until `stack start` or a deploy.")
_add_verb("start", "/stacks/{name}/start", "Start the services of a stack that were stopped, or have exited.")
_add_verb("restart", "/stacks/{name}/restart", "Replace the containers of all services of a stack.")


@stack.command()
@list_options(_COLUMNS, readable=_summarise, qualified=True, optional=("COMMIT", "SYNC", "MESSAGE"))
def ls(session: Session) -> list[dict[str, Any]]:
    """List the stacks."""
    return fetch_all_rows(session, "/stacks", "stacks")


@stack.command()
@click.argument("name", required=False)
@details_options
def info(session: Session, name: str | None) -> None:
    """Show the services of a stack, by default that of the compose file here."""
    name = resolve_stack(name or ".")
    answer = session.ask(lambda client: client.get(f"/stacks/{path_part(name)}"))
    if session.output == "table" and answer.get("source"):
        git.print_source(answer["source"])
    if session.output == "table" and (deploy := deploys.describe_deploy(answer)):
        print_remark(escape_controls(deploy))
    if session.output == "table" and (status := answer.get("durable_responses")):
        print_remark(describe_durability(status))
    show(session.output, answer["services"] if session.output == "table" else answer, _APP_COLUMNS)
    print_stack_jobs(session.output, answer)


@stack.command()
@click.argument("name")
@click.option("--directory", "-d", type=_FILE, help="Write all files here: also .env and those that the file names.")
@pass_session
def export(session: Session, name: str, directory: Path | None) -> None:
    """Show the compose file of a stack's last deploy."""
    import msgspec

    from api.formats.compose.files import ComposeFiles
    from api.formats.compose.loader.sources import write

    found = session.ask(lambda client: client.get(f"/stacks/{path_part(name)}/file"))
    if directory is not None:
        try:
            click.echo("\n".join(map(str, write(msgspec.convert(found, ComposeFiles), directory))))
        except OSError as error:
            raise click.ClickException(f"{error.filename}: {error.strerror}") from None
    elif session.output != "table":
        show(session.output, found, {})
    else:
        click.echo(found["file"], nl=not found["file"].endswith("\n"))


@stack.command()
@click.argument("name", nargs=-1)
@click.option("--volumes", "-v", is_flag=True, help="Delete the volumes of the stack, too, with their data.")
@pass_session
def rm(session: Session, name: Sequence[str], volumes: bool) -> None:
    """Delete stacks, by default that of the compose file here.

    Their volumes, secrets and config files stay, unless --volumes is given. They stop following their repositories.
    """

    async def work(client: AsyncRequests, name: str) -> Any:
        params = {"volumes": volumes or None}
        return (await client.request("DELETE", f"/stacks/{path_part(name)}", params=params)).data

    run_for_each(session, [resolve_stack(each) for each in name or ["."]], work)


@stack.command()
@click.argument("name", required=False)
@click.argument("service", nargs=-1)
@log_options
def logs(session: Session, name: str | None, service: Sequence[str], **options: Any) -> None:
    """Show the logs of a stack, or of some of its services. Each line names its container.

    Without NAME, or with the NAME ., it is the stack of the compose file here.
    """
    name = resolve_stack(name or ".")
    own = replace(session, namespace=name)
    if options["container"] is not None and not service:
        raise click.UsageError("--container needs SERVICE")
    if service:
        print_all_logs(own, [LogSource(("apps", each)) for each in service], **options)
    else:
        print_logs(session, "stacks", name, **options)
