"""The ``hivemind stack run`` and ``compose run`` commands, which run a one-off container of a service."""

import math
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.stacks.run_flags import RUN_OPTIONS, RunFlags
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.trailing_command import EntrypointCommand
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.client.error_text import is_unknown_path
from hivemind.deploying.compose_files import find_default_compose_files, resolve_stack_name
from hivemind.terminal.notes_and_exit_codes import print_note, warn
lazy from hivemind.cli.commands.apps.run_once import run_one_off_container
lazy from hivemind.deploying.folder_conflict_choices import FolderConflictChoices, make_deploy_command_line
lazy from hivemind.deploying.one_off_container import prepare_one_off_container
lazy from hivemind.deploying.project_files import read_project
lazy from hivemind.progress.deploy_changes import wait_for_app_change
lazy from hivemind.progress.events import print_event

_FILE = click.Path(path_type=Path)
_PATHS = {"secret": "/security/secrets", "config-file": "/config-files"}


class _ServiceCommand(EntrypointCommand):
    """A command that also accepts its namespace after the service, as `exec` does: ``web -n shop rake``."""

    def takes_flags_after_target(
        self, ctx: click.Context, before: dict[str, Any], after: dict[str, Any] | None, *, is_delimited: bool
    ) -> bool:
        # In `-n shop web -n 5` and `--entrypoint head web -n 5`, the last flag is the container's.
        given = before | (ctx.find_root().obj or {})
        is_open = not any(isinstance(given.get(name), str) for name in ("namespace", "entrypoint"))
        return is_delimited or (is_open and after is not None and isinstance(after.get("namespace"), str))


@click.command(cls=_ServiceCommand)
@RUN_OPTIONS
@click.option("--no-deps", is_flag=True, hidden=True, expose_value=False)
@pass_session
def run(session: Session, **options: Any) -> None:
    """Run COMMAND in a new container of a deployed service, and return its exit code.

    The container has the service's image, variables, volumes and networks, but no ports. --namespace selects the stack
    (default: the current compose project). To use the local files instead, run `hivemind compose run`.

    Options come before SERVICE, or between SERVICE and --, as in `hivemind stack run web -n shop -- ls -l`.
    """
    flags, own = RunFlags(**options), session.with_namespace(session.namespace or resolve_stack_name("."))
    sys.exit(
        _run_one_off_app(
            own, flags.make_one_off_spec(_fetch_deployed_spec(own, flags.service)), flags, interactive=flags.interactive
        )
    )


@click.command("compose-run", hidden=True, cls=_ServiceCommand)
@RUN_OPTIONS
@click.option("--no-deps", is_flag=True, help="Do not start or update its dependencies.")
@click.option("--build", is_flag=True, help="Rebuild the images (default: only if their files changed).")
@click.option(
    "--pull", type=click.Choice(["always", "missing", "policy", "never"]), help="With always, resolve the tags again."
)
@click.option("--quiet", "-q", "--quiet-pull", "--quiet-build", is_flag=True, hidden=True, expose_value=False)
@click.option("--remove-orphans", is_flag=True, hidden=True)
@click.option("--file", "files", multiple=True, type=_FILE, hidden=True)
@click.option("--profile", "profiles", multiple=True, hidden=True)
@click.option("--env-file", "env_files", multiple=True, type=_FILE, hidden=True)
@pass_session
def compose_run(
    session: Session,
    no_deps: bool,
    build: bool,
    pull: str | None,
    remove_orphans: bool,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    **options: Any,
) -> None:
    """Run COMMAND in a new container of a service, like `docker compose run`, and return its exit code.

    The container uses the project's current files or, without files, the deployed service's settings. Its dependencies
    are started or updated first; the deployed service does not change.
    """
    flags, name = RunFlags(**options), session.flagged_namespace
    flags.make_one_off_spec({})  # Validate the flags before anything is built or started.
    interactive = flags.interactive or flags.has_terminal or _has_pending_stdin()
    if remove_orphans:
        warn("--remove-orphans is ignored: only a deploy deletes services")
    if not (files or find_default_compose_files(os.environ)):
        own = session.with_namespace(name or resolve_stack_name("."))
        print_note(f"note: there is no compose file here, so this runs {flags.service} as it is deployed")
        sys.exit(
            _run_one_off_app(
                own, flags.make_one_off_spec(_fetch_deployed_spec(own, flags.service)), flags, interactive=interactive
            )
        )

    # Reserve standard output for the container's command.
    with redirect_stdout(sys.stderr):
        project, _ = read_project(name, files, profiles, env_files, session, report=print_event, target=flags.service)
        own, choices = (
            session.with_namespace(project.name),
            FolderConflictChoices(make_deploy_command_line(name, files, profiles, env_files)),
        )
        try:
            answer = prepare_one_off_container(
                own,
                project,
                flags.service,
                choices,
                print_event,
                dependencies=not no_deps,
                build=build,
                pull=pull == "always",
                inspect=interactive,
            )
        except ApiError as error:
            if not is_unknown_path(error, "/prepare-run"):
                raise
            warn(f"this node is too old to run the files, so this runs {flags.service} as it is deployed")
            answer = {"spec": _fetch_deployed_spec(own, flags.service), "objects": [], "temporary": []}
    temporary = answer["temporary"]
    try:
        with redirect_stdout(sys.stderr):
            for change in answer["objects"]:
                wait_for_app_change(own, change, math.inf)
        defaults = answer.get("image_entrypoint", ()), answer.get("image_command", ())
        code = _run_one_off_app(
            own, flags.make_one_off_spec(answer["spec"]), flags, interactive=interactive, image_defaults=defaults
        )
        if flags.detach:
            for each in temporary:
                print_note(
                    f"note: after that, run `hivemind {each['kind']} rm {own.format_name_for_command(each['name'])}`"
                )
            temporary = []
    finally:
        for each in temporary:
            _delete(own, f"{_PATHS[each['kind']]}/{path_part(each['name'])}")
    sys.exit(code)


def _delete(session: Session, path: str) -> None:
    session.ask(lambda client: client.delete(path))


def _fetch_deployed_spec(session: Session, service: str) -> Mapping[str, Any]:
    """Return the spec of the service's app, or of its job if it has a schedule. Raises ClientError."""
    try:
        return session.run(lambda client: client.app_spec(service))
    except ApiError as no_app:
        if no_app.status != 404:
            raise
        try:
            return dict(session.ask(lambda client: client.get(f"/jobs/{path_part(service)}"))["spec"])
        except ApiError as no_job:
            raise (no_app if no_job.status in (403, 404) else no_job) from None


def _run_one_off_app(
    session: Session,
    app: Mapping[str, Any],
    flags: RunFlags,
    *,
    interactive: bool,
    image_defaults: tuple[Sequence[str], Sequence[str]] = ((), ()),
) -> int:
    """Run the one-off app, and return its exit code. `image_defaults` is the entrypoint and command of its image."""
    body = {**app, "namespace": session.namespace}
    if flags.detach:
        session.ask(lambda client: client.post("/deploy", {**body, "restart": {"policy": "no"}}))
        click.echo(body["name"])
        print_note(
            f"note: the container and its logs stay until `hivemind rm {session.format_name_for_command(body['name'])}`"
        )
        return 0
    terminal = flags.has_terminal
    if (interactive or terminal) and "entrypoint" not in body:
        # An interactive command runs by exec, where the engine does not apply the image's entrypoint and command.
        body |= {"entrypoint": list(image_defaults[0]), "args": body.get("args") or list(image_defaults[1])}
    return run_one_off_container(session, body, interactive=interactive or terminal, terminal=terminal)


def _has_pending_stdin() -> bool:
    """Return whether standard input is a file or pipe with data waiting.

    Being a pipe is not enough, because CI jobs often have an open pipe that stays empty.
    """
    try:
        descriptor = sys.stdin.fileno()
        if sys.platform == "win32" or os.isatty(descriptor):
            return os.fstat(descriptor).st_size > 0
        import fcntl  # noqa: PLC0415 (Windows has none)
        import termios  # noqa: PLC0415

        return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
    except OSError, ValueError:
        return False  # Standard input is closed, or a device such as /dev/null.
