"""The root ``hivemind`` command, and the CLI's entry point."""

import click

from hivemind.cli.command_table import CommandTable, add_newer_command_hints_to_help
from hivemind.cli.connection.name_completion import add_name_completion
from hivemind.cli.connection.session import add_root_options
from hivemind.cli.synonyms import RootGroup
from hivemind.terminal.control_escaping import install_output_escaping
lazy from hivemind.cli.installed_version import read_installed_version


def _prepare_loaded_command(name: str, command: click.Command) -> None:
    add_name_completion(cli, name, command)
    add_newer_command_hints_to_help(name, command)


def _print_version(context: click.Context, parameter: click.Parameter, value: bool) -> None:
    if value and not context.resilient_parsing:
        click.echo(read_installed_version())
        context.exit()


@click.group(
    cls=RootGroup,
    commands=CommandTable(_prepare_loaded_command),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.option(
    "--version",
    "-v",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and exit.",
)
@add_root_options
def cli() -> None:
    """Run containers on a cluster of machines.

    \b
    hivemind login --server http://127.0.0.1:4483
    hivemind database add postgres -n shop
    hivemind stack deploy shop --repository https://github.com/you/shop
    hivemind domain add shop.example.com web -n shop --save
    """


def main() -> None:
    install_output_escaping()
    # On Windows, click would expand * and $NAME even inside quotes, which would break schedules and container commands.
    cli(prog_name="hivemind", windows_expand_args=False)
