"""The ``hivemind tenant`` commands, which manage tenants and their namespaces, members and quotas."""

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import add_ignored_yes_option, make_deleted_volume_reporter
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.terminal.human_formats import format_if_byte_size_field
from hivemind.terminal.printing import print_in_output_format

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
    "storage": ("storage_limit", "Total size of local volumes."),
    "containers": ("max_containers", "Number of containers."),
    "services": ("max_services", "Number of services."),
}
_USAGE_FIELDS = ("cpu_usage", "memory_usage", "storage_usage", "container_count", "service_count")
"""The API's usage fields for the resources in `_QUOTAS`, in the same order."""


@click.group()
def tenant() -> None:
    """Manage tenants: teams with their own namespaces, members and quotas."""


def add_quota_options(command: Any) -> Any:
    for name, (_, text) in reversed(_QUOTAS.items()):
        command = click.option(f"--{name}", help=f"{text} `none` removes the quota.")(command)
    return command


def make_quota_fields(options: dict[str, str | None]) -> dict[str, Any]:
    """Convert the quota flags that were given to the API's request fields."""
    return {
        field: None if options[name] == "none" else _parse_number_or_keep_text(options[name])
        for name, (field, _) in _QUOTAS.items()
        if options[name] is not None
    }


def _parse_number_or_keep_text(text: str | None) -> Any:
    """Convert `text` to a number if possible, because the API expects numbers for all quotas except sizes."""
    try:
        return float(text or "") if "." in (text or "") else int(text or "")
    except ValueError:
        return text


def _parse_labels(pairs: tuple[str, ...]) -> dict[str, str]:
    if any("=" not in pair for pair in pairs):
        raise click.UsageError("--label: expected KEY=VALUE")
    return {key: value for key, _, value in (pair.partition("=") for pair in pairs)}


_ISOLATION = click.Choice(["soft", "network_only", "hard"])
add_list_command(tenant, "/tenants", "tenants", _COLUMNS, "List the tenants that you can access.")


def _format_tenant_details(answer: Row) -> Row:
    """Return the tenant's details with its usage and quotas merged into one table."""
    usage, quotas = answer["usage"], answer["resource_quotas"]
    rows = [
        {"resource": name, "used": format_if_byte_size_field(field, usage[field]), "quota": quotas.get(quota)}
        for (name, (quota, _)), field in zip(_QUOTAS.items(), _USAGE_FIELDS, strict=True)
    ]
    return {**{name: value for name, value in answer.items() if name not in ("usage", "resource_quotas")}, "use": rows}


add_request(
    tenant,
    "info",
    "GET",
    "/tenants/{tenant}",
    "Show a tenant's quotas, usage and members.",
    readable=_format_tenant_details,
)


@tenant.command()
@click.argument("name")
@click.argument("namespaces", metavar="[NAMESPACE]…", nargs=-1)
@click.option("--isolation", type=_ISOLATION, default="soft", show_default=True, help="Isolation from other tenants.")
@click.option("--owner", help="User ID of the owner (default: you).")
@click.option("--description", default="", help="Description.")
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
    """Create a tenant. Its namespaces need not exist yet."""
    session.warn_of_ignored_namespace("the tenant's namespaces are the arguments after its name")
    body = {
        "name": name,
        "namespaces": list(namespaces),
        "isolation_level": isolation,
        "owner_id": owner,
        "description": description,
        "labels": _parse_labels(labels),
        "resource_quotas": make_quota_fields(quotas),
    }
    print_in_output_format(session.output, session.ask(lambda client: client.post("/tenants", body)))


@tenant.command()
@click.argument("tenant_id", metavar="TENANT")
@click.option("--name", help="New name.")
@click.option("--isolation", type=_ISOLATION, help="Isolation from other tenants.")
@click.option("--owner", help="User ID of the new owner.")
@click.option("--description", help="Description.")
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
    """Update the given settings of a tenant."""
    given = {"name": name, "isolation_level": isolation, "owner_id": owner, "description": description}
    body: dict[str, Any] = {field: value for field, value in given.items() if value is not None}
    if changed := make_quota_fields(quotas):
        body["resource_quotas"] = changed
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"/tenants/{tenant_id}", body)))


@tenant.command()
@click.argument("tenant_id", metavar="TENANT")
@click.option("--cascade", is_flag=True, help="Also delete everything in its namespaces except volumes.")
@click.option("--volumes", is_flag=True, help="With --cascade: also delete the volumes and their data.")
@add_ignored_yes_option
@pass_session
def delete(session: Session, tenant_id: str, cascade: bool, volumes: bool) -> None:
    """Delete a tenant."""
    query = {"cascade": cascade or None, "volumes": volumes or None}
    path = f"/tenants/{path_part(tenant_id)}"
    namespaces = session.ask(lambda client: client.get(path))["namespaces"] if volumes else ()
    report_deleted = make_deleted_volume_reporter(session, namespaces)
    answer = session.ask(lambda client: client.request("DELETE", path, params=query))
    report_deleted()
    print_in_output_format(session.output, answer.data)


add_request(tenant, "suspend", "POST", "/tenants/{tenant}/suspend", "Stop a tenant's containers. Data is kept.")
add_request(tenant, "resume", "POST", "/tenants/{tenant}/resume", "Start a suspended tenant's containers.")
add_request(tenant, "remove-member", "DELETE", "/tenants/{tenant}/members/{user}", "Remove a member from a tenant.")


@tenant.command("add-namespace")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("name", metavar="NAMESPACE")
@click.option("--move", is_flag=True, help="Move the namespace from its current tenant.")
@pass_session
def add_namespace(session: Session, tenant_id: str, name: str, move: bool) -> None:
    """Add a namespace to a tenant."""
    body = {"namespace": name, "move": move}
    print_in_output_format(
        session.output, session.ask(lambda client: client.post(f"/tenants/{tenant_id}/namespaces", body))
    )


@tenant.command()
@click.argument("tenant_id", metavar="TENANT")
@click.argument("name", metavar="NAMESPACE")
@click.argument("ownership")
@pass_session
def grant(session: Session, tenant_id: str, name: str, ownership: str) -> None:
    """Give a tenant the data of a namespace's earlier owner. `tenant info` lists the ownerships."""
    path = f"/tenants/{path_part(tenant_id)}/namespaces/{path_part(name)}/grants"
    print_in_output_format(session.output, session.ask(lambda client: client.post(path, {"ownership": ownership})))


@tenant.command("remove-namespace")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("name", metavar="NAMESPACE")
@pass_session
def remove_namespace(session: Session, tenant_id: str, name: str) -> None:
    """Remove a namespace from a tenant. Its resources are kept."""
    path = f"/tenants/{path_part(tenant_id)}/namespaces/{path_part(name)}"
    print_in_output_format(session.output, session.ask(lambda client: client.request("DELETE", path)).data)


@tenant.command("add-member")
@click.argument("tenant_id", metavar="TENANT")
@click.argument("username")
@click.option("--role", type=click.Choice(["viewer", "operator"]), default="viewer", show_default=True)
@click.option("--new", is_flag=True, help="Create the user, and prompt for a password.")
@pass_session
def add_member(session: Session, tenant_id: str, username: str, role: str, new: bool) -> None:
    """Give a user a role in a tenant's namespaces."""
    body: dict[str, Any] = {"username": username, "role": role}
    if new:
        body["password"] = click.prompt("Password", hide_input=True, confirmation_prompt=True)
    print_in_output_format(
        session.output, session.ask(lambda client: client.post(f"/tenants/{tenant_id}/members", body))
    )
