"""The ``hivemind app`` command group, with the commands that list, inspect and delete apps and show logs."""

from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.commands.apps import replicas as app_replicas
from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.lazy_commands import LazyCommands
from hivemind.cli.templates.logs import LogSource, add_log_options, print_merged_logs
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_list_command, add_request, run_for_each_name
from hivemind.client.address import path_part
from hivemind.progress.diagnosis import explain_non_serving_containers
from hivemind.terminal.human_formats import with_formatted_ports
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {
    "NAME": "name",
    "IMAGE": "image",
    "STATUS": "status",
    "RUNNING": "running_replicas",
    "REPLICAS": "replicas",
    "PORTS": "ports",
    "CREATED": "created_at",
    "SERVICE": "service",
}
_PORTS = {
    "CONTAINER PORT": "container_port",
    "PROTOCOL": "protocol",
    "HOST PORT": "host_port",
    "ADDRESS": "host_address",
    "NAME": "name",
    "MODE": "mode",
}


_LAZY_SUBCOMMANDS = {
    "deploy": "commands.apps.deploy:deploy",
    "plan": "commands.apps.deploy:plan",
    "update": "commands.apps.update:update",
    "history": "commands.apps.update:history",
    "diff": "commands.apps.update:diff",
    "edit": "commands.apps.update:edit",
    "export": "commands.apps.update:export",
    "rollback": "commands.apps.update:rollback",
    "requests": "commands.apps.requests:requests",
}
"""Subcommands that are loaded lazily, because their flags are slow to import."""


@click.group(commands=LazyCommands(_LAZY_SUBCOMMANDS))
def app() -> None:
    """Manage apps."""


add_list_command(app, "/apps", "apps", _COLUMNS, "List apps.", row=with_formatted_ports)


@app.command()
@click.argument("name", **MULTIPLE_NAMES)
@pass_session_with_name_output
def info(session: Session, name: Sequence[str]) -> None:
    """Show apps, their containers, and why any do not start."""

    async def work(client: AsyncRequests, name: str) -> Any:
        answer = await client.get(f"/apps/{path_part(name)}")
        if session.output != "table":
            return answer
        for container in answer["containers"]:
            if container.pop("unchecked", False):
                container["health"] = "none"
        # Show only the fields that are set.
        shown = {key: value for key, value in answer.items() if value not in (None, "", [], {})}
        problems = await explain_non_serving_containers(client, name)
        return shown if not problems else {**shown, "problems": "\n".join(problems).strip()}

    run_for_each_name(session, name, work)


add_request(app, "delete", "DELETE", "/apps/{name}", "Delete an app and its containers.")


@app.command()
@click.argument("name")
@click.argument("port", required=False)
@pass_session
def ports(session: Session, name: str, port: str | None) -> None:
    """List an app's ports, or only container port PORT, such as 80 or 53/udp.

    Host ports are open on all nodes; in host mode, only on nodes with a replica.
    """
    app = session.ask(lambda client: client.get(f"/apps/{path_part(name)}"))
    number, _, protocol = (port or "").partition("/")
    chosen = [
        {"mode": "ingress" if each["host_port"] else None, **each}
        for each in app["ports"]
        if number in ("", str(each["container_port"])) and protocol in ("", each["protocol"])
    ]
    if port and not chosen:
        raise click.UsageError(f"app {name!r} has no port {port}")
    print_in_output_format(session.output, chosen, _PORTS)


@app.command()
@click.argument("name", **MULTIPLE_NAMES)
@add_log_options
def logs(session: Session, name: Sequence[str], **options: Any) -> None:
    """Show app logs, with the container's name on each line."""
    print_merged_logs(session, [LogSource(("apps", each)) for each in name], **options)


for command in (app_replicas.scale, app_replicas.stop, app_replicas.start, app_replicas.restart):
    app.add_command(command)
