"""The ``hivemind run`` command, which runs an image as an app, like ``docker run``."""

import re
import sys
from typing import Any

import click

from hivemind.cli.commands.apps.deploy import deploy, deploy_app
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.trailing_command import IS_DELIMITED_KEY, EntrypointCommand
from hivemind.cli.specs.app_spec import make_deploy_body
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.cli.commands.apps.run_once import make_unique_name, run_one_off_container

_UNSUPPORTED_FLAG_HINTS = {
    "--annotation": "--label KEY=VALUE sets a label",
    "--cpuset-cpus": "--cpu-limit limits the cores that a container may use, and not which",
    "--ip": "containers find each other by name; their addresses change",
    "--link": "containers find each other by name, without it",
    "--mac-address": "containers have addresses of their engine",
    "--memory-swap": "--memory-limit limits the memory; nodes set what may be swapped",
    "--network-alias": "`aliases` in the app's file has more names: `hivemind help apps`",
    "--platform": "--node-affinity node.arch=amd64 chooses the nodes",
    "--publish-all": "-p HOST:CONTAINER publishes a port",
    "-P": "-p HOST:CONTAINER publishes a port",
    "--volumes-from": "name the same volumes with -v",
}
"""Maps unsupported flags of ``docker run`` to a hint about what to use instead."""
_HAS_MEMORY_FLAG_KEY = "hivemind.has_memory_flag"


class _RunCommand(EntrypointCommand):
    """The command class of `run`, which explains unsupported Docker flags.

    As in Docker, ``-h NAME`` sets the hostname. Without a value, ``-h`` prints the help, as it does for other commands.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # The option's other names say that it is a reservation.
        ctx.meta[_HAS_MEMORY_FLAG_KEY] = any(arg.partition("=")[0] == "--memory" for arg in args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if (answer := _UNSUPPORTED_FLAG_HINTS.get(error.option_name)) is None:
                raise
            raise click.UsageError(f"{error.option_name}: {answer}", ctx) from None
        except click.BadOptionUsage as error:
            if error.option_name != "-h":
                raise
            return super().parse_args(ctx, ["--help"])


@click.command(cls=_RunCommand, context_settings={"help_option_names": ["--help"]})
@click.option("--hostname", "-h", help="Host name in the container.")
@click.option("--pull", type=click.Choice(["always", "missing"]), hidden=True, expose_value=False)
@click.option("--expose", multiple=True, hidden=True, expose_value=False)
@click.option("--log-driver", type=click.Choice(["json-file", "local"]), hidden=True, expose_value=False)
@click.argument("image")
@click.argument("args", nargs=-1, type=click.UNPROCESSED)
@click.option("--interactive", "-i", is_flag=True, help="Attach standard input, and run until the command exits.")
@click.option("--tty", "-t", "terminal", is_flag=True, help="Attach this terminal, and run until the command exits.")
@click.option("--rm", "remove", is_flag=True, help="Run until the command exits, print its output, and delete the app.")
@pass_session
def run(
    session: Session,
    image: str,
    args: tuple[str, ...],
    name: str | None,
    interactive: bool,
    terminal: bool,
    remove: bool,
    **options: Any,
) -> None:
    """Run IMAGE as an app. ARGS are passed to the container's command.

    The app is named after its image by default. It runs until you stop or delete it; with --rm or -it, this command
    returns the container's exit code instead. Options come before IMAGE, or between IMAGE and --.

    \b
    hivemind run --name shop -p 8080:80 nginx:1.30
    hivemind run --rm alpine:3.22 df -h
    hivemind run -it alpine:3.22                      a shell in a new container

    Short for `hivemind app deploy --name NAME --image IMAGE -- ARGS`.
    """
    flags = {flag for each in run.params for flag in each.opts if isinstance(each, click.Option)}
    if args and args[0].partition("=")[0] in flags and not click.get_current_context().meta.get(IS_DELIMITED_KEY):
        print_note(f"note: {args[0]} is an argument of the container's command, because it comes after the image")
    if options["memory"] and not options["memory_limit"] and click.get_current_context().meta[_HAS_MEMORY_FLAG_KEY]:
        print_note("note: unlike in Docker, --memory only reserves memory and sets no limit; --memory-limit sets one")
    if not (interactive or terminal or remove) or options["detach"]:
        if remove:
            argument = session.format_name_for_command(name or _derive_name_from_image(image))
            print_note(f"note: with --detach, the app runs until `hivemind rm {argument}`, despite --rm")
        deploy_app(session, file=None, image=image, args=args, name=name or _derive_name_from_image(image), **options)
        return
    del options["detach"], options["timeout"]
    body = make_deploy_body(
        None, image=image, args=args, name=name or make_unique_name(_derive_name_from_image(image)), **options
    )
    sys.exit(
        run_one_off_container(
            session.with_namespace_of_spec(body), body, interactive=interactive or terminal, terminal=terminal
        )
    )


_own = {"file", *(each.name for each in run.params)}
run.params += [each for each in deploy.params if each.name not in _own]


def _derive_name_from_image(image: str) -> str:
    """Derive an app's name from its image: ``my-app`` from ``ghcr.io/team/My_app:1.2``."""
    last = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return re.sub(r"[^a-z0-9-]+", "-", last.lower()).strip("-")
