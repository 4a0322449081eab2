"""The ``hivemind cloud`` commands, which manage machines at cloud providers."""

from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_request, run_for_each_name
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "NAME": "name",
    "PROVIDER": "provider",
    "TYPE": "instance_type",
    "ZONE": "zone",
    "PUBLIC IP": "public_ip",
    "PRIVATE IP": "private_ip",
    "STATE": "state",
    "NODE": "node_id",
    "MESSAGE": "message",
}
_TYPES = {
    "NAME": "name",
    "CPU": "cpu_cores",
    "MEMORY": "memory_bytes",
    "DISK": "disk_bytes",
    "ARCH": "architecture",
    "PRICE/H": "hourly_price",
    "CURRENCY": "currency",
}


def _format_instance_type_sizes(row: Row) -> Row:
    """Format an instance type's sizes in the units that providers use. Some types have no local disk."""
    memory, disk = row["memory_bytes"] / 2**30, row["disk_bytes"] / 10**9
    sizes = {"memory_bytes": f"{memory:g}GiB", "disk_bytes": f"{disk:g}GB" if disk else None}
    return {**row, **sizes, "cpu_cores": f"{row['cpu_cores']:g}"}


_OFFERS = {
    "types": ("types", _TYPES, "List a provider's instance types, with prices if available."),
    "networks": (
        "networks",
        {"ID": "id", "NAME": "name", "RANGE": "range", "ZONE": "zone"},
        "List a provider's networks.",
    ),
    "ssh-keys": (
        "ssh_keys",
        {"ID": "id", "NAME": "name", "FINGERPRINT": "fingerprint"},
        "List a provider's SSH keys.",
    ),
}


@click.group()
def cloud() -> None:
    """Manage cloud machines, which become nodes.

    `hivemind cloud-provider` configures the providers.
    """


@cloud.command("ls")
@as_list_command(_COLUMNS)
def list_instances(session: Session) -> Sequence[Row]:
    """List the machines at all providers."""
    return _fetch_provider_rows(session, "/cloud/instances", "instances", "does not list its machines")


def _fetch_provider_rows(session: Session, path: str, key: str, lack: str) -> Sequence[Row]:
    """Fetch a list from the cloud providers, and print a remark for each provider that reports a problem.

    `lack` describes that problem, as in "does not list its machines".
    """
    troubles: dict[str, str] = {}

    def look(page: Any) -> None:
        troubles.update({trouble["provider"]: trouble["message"] for trouble in page.get("problems", ())})

    rows = fetch_all_rows(session, path, key, look=look)
    for provider, message in troubles.items():
        print_note(f"hivemind: provider {provider} {lack}: {message}")
    return rows


def parse_key_value_pairs(values: Sequence[str], option: str) -> dict[str, str]:
    """Parse the KEY=VALUE arguments of an option into a dict. Raises UsageError."""
    found = {}
    for value in values:
        key, equals, text = value.partition("=")
        if not key or not equals:
            raise click.UsageError(f"{option}: expected KEY=VALUE, got {value!r}")
        found[key] = text
    return found


@cloud.command()
@click.argument("name")
@click.option("--provider", required=True, help="Cloud provider, from `hivemind cloud-provider ls`.")
@click.option("--type", "instance_type", required=True, help="Instance type, from `hivemind cloud types PROVIDER`.")
@click.option("--zone", default="", help="Default: chosen by the provider.")
@click.option("--disk", type=click.IntRange(min=1), help="Disk size in GB (default: set by the instance type).")
@click.option("--image", default="", help="The provider's image name (default: the newest Debian).")
@click.option("--network", default="", help="Network, from `hivemind cloud networks PROVIDER`.")
@click.option("--ssh-key", "ssh_keys", multiple=True, help="SSH key, from `hivemind cloud ssh-keys PROVIDER`.")
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Tag at the provider.")
@click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Node label.")
@click.option("--join/--no-join", default=True, help="Join the machine to the cluster (default: yes).")
@click.option("--dry-run", is_flag=True, help="Only validate the request with the provider.")
@pass_session
def create(
    session: Session,
    name: str,
    provider: str,
    instance_type: str,
    zone: str,
    disk: int | None,
    image: str,
    network: str,
    ssh_keys: Sequence[str],
    tags: Sequence[str],
    labels: Sequence[str],
    join: bool,
    dry_run: bool,
) -> None:
    """Create a machine that installs Hivemind and joins the cluster."""
    body = {
        "name": name,
        "provider": provider,
        "instance_type": instance_type,
        "zone": zone,
        "disk_size_gb": disk,
        "image": image,
        "network": network,
        "ssh_keys": ssh_keys,
        "tags": parse_key_value_pairs(tags, "--tag"),
        "labels": parse_key_value_pairs(labels, "--label"),
        "join": join,
        "dry_run": dry_run,
    }
    print_in_output_format(session.output, session.ask(lambda client: client.post("/cloud/instances", body)))


add_request(cloud, "info", "GET", "/cloud/instances/{name}", "Show a machine created by the cluster.")
add_request(cloud, "start", "POST", "/cloud/instances/{name}/start", "Start a machine.")
add_request(cloud, "stop", "POST", "/cloud/instances/{name}/stop", "Stop a machine. Drain its node first.")


@cloud.command()
@click.argument("names", **MULTIPLE_NAMES)
@click.option("--force", is_flag=True, help="Do not drain the node first.")
@add_ignored_yes_option
@pass_session
def delete(session: Session, names: Sequence[str], force: bool) -> None:
    """Delete machines created by the cluster, with the data on their disks."""
    query = "?force=true" if force else ""
    run_for_each_name(session, names, lambda client, name: client.delete(f"/cloud/instances/{path_part(name)}{query}"))


def _add_provider_list_command(command: str, key: str, columns: dict[str, str], text: str) -> None:
    @cloud.command(command, help=text)
    @click.argument("provider")
    @as_list_command(columns, readable=_format_instance_type_sizes if key == "types" else lambda row: row)
    def offers(session: Session, provider: str) -> Sequence[Row]:
        return _fetch_provider_rows(
            session, f"/cloud/providers/{path_part(provider)}/{command}", key, "does not publish its prices"
        )


for _name, (_key, _columns, _text) in _OFFERS.items():
    _add_provider_list_command(_name, _key, _columns, _text)
