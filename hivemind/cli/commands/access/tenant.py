"""``hivemind tenant …``."""

from __future__ import annotations

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.rows import Row
from hivemind.cli.templates.verbs import add_list, add_request
from hivemind.client.address import path_part
from hivemind.terminal.printing import show
from hivemind.terminal.readable import format_with_unit

_COLUMNS = {
    "ID": "id",
    "NAME": "name",
    "STATUS": "status",
    "ISOLATION": "isolation_level",
    "OWNER": "owner_id",
    "NAMESPACES": "namespaces",
}
_QUOTAS = {
    "cpu": ("cpu_limit", "Cores."),
    "memory": ("memory_limit", "Memory, such as 16G."),
    "storage": ("storage_limit", "Sizes of local volumes together."),
    "containers": ("max_containers", "Number of containers."),
    "services": ("max_services", "Number of services."),
}
_USED = ("cpu_usage", "memory_usage", "storage_usage", "container_count", "service_count")
"""What the API calls the use of these resources."""


@click.group()
def tenant() -> None:
    """Manage tenants: teams with namespaces, members and quotas of their own."""


def add_quota_options(command: Any) -> Any:
    for name, (_, text) in reversed(_QUOTAS.items()):
        command = click.option(f"--{name}", help=f"{text} `none` lifts the quota.")(command)
    return command


def make_quotas(options: dict[str, str | None]) -> dict[str, Any]:
    """Return the body of the given quotas."""
    return {
        field: None if options[name] == "none" else _parse_number(options[name])
        for name, (field, _) in _QUOTAS.items()
        if options[name] is not None
    }


def _parse_number(text: str | None) -> Any:
    """Return a number where the text is one, because the API expects numbers for all quotas but sizes."""
    try:
        return float(text or "") if "." in (text or "") else int(text or "")
    except ValueError:
        return text


def _parse_labels(pairs: tuple[str, ...]) -> dict[str, str]:
    if any("=" not in pair for pair in pairs):
        raise click.UsageError("--label: expected KEY=VALUE")
    return {key: value for key, _, value in (pair.partition("=") for pair in pairs)}


_ISOLATION = click.Choice(["soft", "network_only", "hard"])
add_list(tenant, "/tenants", "tenants", _COLUMNS, "List the tenants that you may see.")


def _format_row(answer: Row) -> Row:
    """Return the tenant with its use beside its quotas."""
    usage, quotas = answer["usage"], answer["resource_quotas"]
    rows = [
        {"resource": name, "used": format_with_unit(field, usage[field]), "quota": quotas.get(quota)}
        for (name, (quota, _)), field in zip(_QUOTAS.items(), _USED, strict=True)
    ]
    return {**{name: value for name, value in answer.items() if name not in ("usage", "resource_quotas")}, "use": rows}


add_request(
    tenant,
    "info",
    "GET",
    "/tenants/{tenant}",
    "Show a tenant with its quotas, use and members.",
    readable=_format_row,
)


@tenant.command()
@click.argument("name")
@click.argument("namespaces", metavar="[NAMESPACE]…", nargs=-1)
@click.option("--isolation", type=_ISOLATION, default="soft", show_default=True, help="Isolation from others.")
@click.option("--owner", help="User ID of the owner (default: you).")
@click.option("--description", default="", help="Text for people.")
@click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Label (repeatable).")
@add_quota_options
@pass_session
def create(
    session: Session,
    name: str,
    namespaces: tuple[str, ...],
    isolation: str,
    owner: str | None,
    description: str,
    labels: tuple[str, ...],
    **quotas: str | None,
) -> None:
    """Create a tenant with some namespaces, which need not exist yet."""
    body = {
        "name": name,
        "namespaces": list(namespaces),
        "isolation_level": isolation,
        "owner_id": owner,
        "description": description,
        "labels": _parse_labels(labels),
        "resource_quotas": make_quotas(quotas),
    }
    show(session.output, session.ask(lambda client: client.post("/tenants", body)))


@tenant.command()
@click.argument("tenant_id", metavar="TENANT")
@click.option("--name", help="New name.")
@click.option("--isolation", type=_ISOLATION, help="Isolation from others.")
@click.option("--owner", help="User ID of the new owner.")
@click.option("--description", help="Text for people.")
@add_quota_options
@pass_session
def update(
    session: Session,
    tenant_id: str,
    name: str | None,
    isolation: str | None,
    owner: str | None,
    description: str | None,
    **quotas: str | None,
) -> None:
    """Change a tenant. What is not given stays."""
    given = {"name": name, "isolation_level": isolation, "owner_id": owner, "description": description}
    body: dict[str, Any] = {field: value for field, value in given.items() if value is not None}
    if changed := make_quotas(quotas):
        body["resource_quotas"] = changed
    show(session.output, session.ask(lambda client: client.put(f"/tenants/{tenant_id}", body)))


@tenant.command()
@click.argument("tenant_id", metavar="TENANT")
@click.option("--cascade", is_flag=True, help="Delete everything in its namespaces, too, except volumes.")
@click.option("--volumes", is_flag=True, help="With --cascade: delete the volumes with their data, too.")
@pass_session
def delete(session: Session, tenant_id: str, cascade: bool, volumes: bool) -> None:
    """Delete a tenant."""
    query = {"cascade": cascade or None, "volumes": volumes or None}
    answer = session.ask(lambda client: client.request("DELETE", f"/tenants/{path_part(tenant_id)}", params=query))
    show(session.output, answer.data)


add_request(tenant, "suspend", "POST", "/tenants/{tenant}/suspend", "Stop the containers of a tenant. Data stays.")
add_request(tenant, "resume", "POST", "/tenants/{tenant}/resume", "Start the containers of a tenant again.")
add_request(tenant, "remove-member", "DELETE", "/tenants/{tenant}/members/{user}", "Remove a member from a tenant.")


@tenant.command("add-namespace")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("name", metavar="NAMESPACE")
@click.option("--move", is_flag=True, help="Take the namespace from the tenant that has it.")
@pass_session
def add_namespace(session: Session, tenant_id: str, name: str, move: bool) -> None:
    """Add a namespace to a tenant."""
    body = {"namespace": name, "move": move}
    show(session.output, session.ask(lambda client: client.post(f"/tenants/{tenant_id}/namespaces", body)))


@tenant.command("remove-namespace")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("name", metavar="NAMESPACE")
@pass_session
def remove_namespace(session: Session, tenant_id: str, name: str) -> None:
    """Remove a namespace from a tenant. What is in it stays."""
    path = f"/tenants/{path_part(tenant_id)}/namespaces/{path_part(name)}"
    show(session.output, session.ask(lambda client: client.request("DELETE", path)).data)


@tenant.command("add-member")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("username")
@click.option("--role", type=click.Choice(["viewer", "operator"]), default="viewer", show_default=True)
@click.option("--new", is_flag=True, help="Create the user. The command asks for the password.")
@pass_session
def add_member(session: Session, tenant_id: str, username: str, role: str, new: bool) -> None:
    """Give a user a role in the namespaces of a tenant."""
    body: dict[str, Any] = {"username": username, "role": role}
    if new:
        body["password"] = click.prompt("Password", hide_input=True, confirmation_prompt=True)
    show(session.output, session.ask(lambda client: client.post(f"/tenants/{tenant_id}/members", body)))
