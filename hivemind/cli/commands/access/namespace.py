"""The ``hivemind namespace`` commands, which list namespaces."""

import click

from hivemind.cli.templates.request_commands import add_list_command

_COLUMNS = {
    "NAME": "name",
    "APPS": "apps",
    "JOBS": "jobs",
    "SERVICES": "services",
    "VOLUMES": "volumes",
    "SECRETS": "secrets",
}


@click.group()
def namespace() -> None:
    """Show namespaces, which scope the names of apps, jobs, services, volumes and secrets."""


add_list_command(namespace, "/namespaces", "namespaces", _COLUMNS, "List the namespaces that you can access.")
