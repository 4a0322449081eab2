"""``hivemind cloud …``: machines at cloud providers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.rows import Row, list_options
from hivemind.cli.templates.verbs import SEVERAL, add_request, run_for_each
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import show
from hivemind.terminal.remarks import print_remark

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


def _format_sizes(row: Row) -> Row:
    """Return the row with sizes in the units of providers. Some types have no disk of their own."""
    memory, disk = row["memory_bytes"] / 2**30, row["disk_bytes"] / 10**9
    sizes = {"memory_bytes": f"{memory:g}GiB", "disk_bytes": f"{disk:g}GB" if disk else None}
    return {**row, **sizes, "cpu_cores": f"{row['cpu_cores']:g}"}


_OFFERS = {
    "types": ("types", _TYPES, "List the types of machines of a provider, with prices if it tells them."),
    "networks": (
        "networks",
        {"ID": "id", "NAME": "name", "RANGE": "range", "ZONE": "zone"},
        "List the networks of a provider.",
    ),
    "ssh-keys": (
        "ssh_keys",
        {"ID": "id", "NAME": "name", "FINGERPRINT": "fingerprint"},
        "List the SSH keys that a provider knows.",
    ),
}


@click.group()
def cloud() -> None:
    """Manage machines at cloud providers, which become nodes.

    `hivemind cloud-provider` configures the providers.
    """


@cloud.command("ls")
@list_options(_COLUMNS)
def list_instances(session: Session) -> Sequence[Row]:
    """List the machines at all providers."""
    return _fetch_rows(session, "/cloud/instances", "instances", "does not list its machines")


def _fetch_rows(session: Session, path: str, key: str, lack: str) -> Sequence[Row]:
    """Fetch a list from the providers. `lack`: what the providers do that the answer names as problems."""
    troubles: dict[str, str] = {}

    def look(page: Any) -> None:
        troubles.update({trouble["provider"]: trouble["message"] for trouble in page.get("problems", ())})

    rows = fetch_all_rows(session, path, key, look=look)
    for provider, message in troubles.items():
        print_remark(f"hivemind: provider {provider} {lack}: {message}")
    return rows


def parse_pairs(values: Sequence[str], option: str) -> dict[str, str]:
    """Return the values of an option of the form KEY=VALUE. Raises UsageError."""
    found = {}
    for value in values:
        key, equals, text = value.partition("=")
        if not key or not equals:
            raise click.UsageError(f"{option}: expected KEY=VALUE, got {value!r}")
        found[key] = text
    return found


@cloud.command()
@click.argument("name")
@click.option("--provider", required=True, help="The name of a cloud provider, as in `hivemind cloud-provider ls`.")
@click.option("--type", "instance_type", required=True, help="As in `hivemind cloud types PROVIDER`.")
@click.option("--zone", default="", help="By default the provider chooses.")
@click.option("--disk", type=click.IntRange(min=1), help="Size of the disk in GB (default: that of the type).")
@click.option("--image", default="", help="In the provider's words (default: the newest Debian).")
@click.option("--network", default="", help="As in `hivemind cloud networks PROVIDER`.")
@click.option("--ssh-key", "ssh_keys", multiple=True, help="As in `hivemind cloud ssh-keys PROVIDER`.")
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="A tag at the provider.")
@click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="A label of the node.")
@click.option("--join/--no-join", default=True, help="Whether the machine becomes a node (default: yes).")
@click.option("--dry-run", is_flag=True, help="Only check the request at the provider.")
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
    """Create a machine, which installs Hivemind from the cluster and joins it."""
    body = {
        "name": name,
        "provider": provider,
        "instance_type": instance_type,
        "zone": zone,
        "disk_size_gb": disk,
        "image": image,
        "network": network,
        "ssh_keys": ssh_keys,
        "tags": parse_pairs(tags, "--tag"),
        "labels": parse_pairs(labels, "--label"),
        "join": join,
        "dry_run": dry_run,
    }
    show(session.output, session.ask(lambda client: client.post("/cloud/instances", body)))


add_request(cloud, "info", "GET", "/cloud/instances/{name}", "Show a machine that the cluster has created.")
add_request(cloud, "start", "POST", "/cloud/instances/{name}/start", "Start a machine.")
add_request(cloud, "stop", "POST", "/cloud/instances/{name}/stop", "Stop a machine. Drain its node first.")


@cloud.command()
@click.argument("names", **SEVERAL)
@click.option("--force", is_flag=True, help="Do not move its containers to other nodes first.")
@pass_session
def delete(session: Session, names: Sequence[str], force: bool) -> None:
    """Delete machines that the cluster has created."""
    query = "?force=true" if force else ""
    run_for_each(session, names, lambda client, name: client.delete(f"/cloud/instances/{path_part(name)}{query}"))


def _add_offer(command: str, key: str, columns: dict[str, str], text: str) -> None:
    @cloud.command(command, help=text)
    @click.argument("provider")
    @list_options(columns, readable=_format_sizes if key == "types" else lambda row: row)
    def offers(session: Session, provider: str) -> Sequence[Row]:
        return _fetch_rows(
            session, f"/cloud/providers/{path_part(provider)}/{command}", key, "does not tell its prices"
        )


for _name, (_key, _columns, _text) in _OFFERS.items():
    _add_offer(_name, _key, _columns, _text)
