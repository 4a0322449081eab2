"""The ``hivemind owner`` commands, which list and change the owners of automations such as pipelines."""

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import add_list_command
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format

_PATHS = {
    "pipeline": "/cicd/pipelines/{}",
    "job": "/jobs/{}",
    "backup-schedule": "/backup-schedules/{}",
    "image-updates": "/apps/{}/image-updates",
    "alert-receiver": "/alert-receivers/{}",
    "export": "/observability/{}",
}
_COLUMNS = {
    "NAME": "name",
    "KIND": "kind",
    "OWNER": "owner",
    "NODE POWER": "node_power",
    "STOPPED": "stopped",
    "RESPONSIBLE": "responsible",
}


@click.group()
def owner() -> None:
    """Manage the owners whose permissions pipelines, schedules, image updates, receivers and exports use."""


add_list_command(owner, "/owners", "objects", _COLUMNS, "List automations and their owners.")


@owner.command("set")
@click.argument("kind", type=click.Choice(list(_PATHS)), metavar="KIND")
@click.argument("name")
@click.option("--to", help="The new owner (default: you).")
@click.option(
    "--node-power/--no-node-power",
    default=None,
    help="Grant your node access, or revoke it from a pipeline. A valid owner is kept unless --to is given.",
)
@pass_session
def set_owner(session: Session, kind: str, name: str, to: str | None, node_power: bool | None) -> None:
    """Change the owner of an automation, or grant it node access.

    KIND is pipeline (also for a git stack), job, backup-schedule, image-updates (NAME is the app), alert-receiver or
    export (NAME is logging or tracing).
    """
    if kind == "export" and name not in ("logging", "tracing"):
        raise click.BadParameter(f"expected logging or tracing, got {name!r}", param_hint="NAME")
    body: dict[str, Any] = {"owner": to, "node_power": node_power}
    answer = session.ask(lambda client: client.put(f"{_PATHS[kind].format(path_part(name))}/owner", body))
    print_in_output_format(
        session.output, answer if session.output != "table" else {key: answer[key] for key in ("message", "warnings")}
    )
