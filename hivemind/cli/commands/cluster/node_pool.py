"""The ``hivemind pool`` commands, which manage autoscaling pools of cloud machines."""

from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.cluster.cloud import parse_key_value_pairs
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "NAME": "name",
    "MACHINES": "machines",
    "READY": "ready",
    "MIN": "min",
    "MAX": "max",
    "PROVIDER": "provider",
    "TYPE": "instance_type",
    "COST/MONTH": "monthly_cost",
    "MESSAGE": "message",
}
_FIELDS = (
    click.option("--min", type=click.IntRange(min=0), help="Minimum number of machines (default: 0)."),
    click.option("--max", type=click.IntRange(min=0), help="Maximum number of machines."),
    click.option("--provider", help="Cloud provider, from `hivemind cloud-provider ls`."),
    click.option("--type", "instance_type", help="Instance type, from `hivemind cloud types PROVIDER`."),
    click.option("--zone", help="Default: chosen by the provider."),
    click.option("--disk", "disk_size_gb", type=click.IntRange(min=1), help="Disk size in GB."),
    click.option("--image", help="The provider's image name (default: the newest Debian)."),
    click.option("--network", help="Network, from `hivemind cloud networks PROVIDER`."),
    click.option("--ssh-key", "ssh_keys", multiple=True, help="SSH key, from `hivemind cloud ssh-keys PROVIDER`."),
    click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Tag for the machines at the provider."),
    click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Label for the nodes."),
    click.option(
        "--remove-after", metavar="DURATION", help="Remove a machine that is unneeded for this long (default: 10m)."
    ),
    click.option("--monthly-cost-limit", type=float, help="Monthly budget for all machines."),
    click.option(
        "--hourly-price", type=float, help="Hourly price of a machine (default: from the provider, if available)."
    ),
    click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with more fields."),
)


_add_field_options = combine_options(_FIELDS)


def _merge_file_and_option_fields(file: Path | None, options: dict[str, Any]) -> dict[str, Any]:
    """Merge the fields from the file and from the options. The options take precedence."""
    body: dict[str, Any] = {} if file is None else read_body(file)
    for name in ("tags", "labels"):
        options[name] = parse_key_value_pairs(options[name], f"--{name.removesuffix('s')}")
    return {**body, **{name: value for name, value in options.items() if value not in (None, (), {})}}


@click.group()
def pool() -> None:
    """Manage node pools, which autoscale cloud machines to fit the containers."""


add_list_command(pool, "/cloud/pools", "pools", _COLUMNS, "List node pools.")


@pool.command()
@click.argument("name")
@_add_field_options
@pass_session
def create(session: Session, name: str, file: Path | None, **options: Any) -> None:
    """Create a node pool.

    `--max`, `--provider` and `--type` are required, as flags or in the file.
    """
    body = {**_merge_file_and_option_fields(file, options), "name": name}
    missing = [flag for flag, field in _REQUIRED.items() if field not in body]
    if missing:
        raise click.UsageError(f"missing: {', '.join(missing)}")
    print_in_output_format(session.output, session.ask(lambda client: client.post("/cloud/pools", body)))


_REQUIRED = {"--max": "max", "--provider": "provider", "--type": "instance_type"}

add_request(pool, "info", "GET", "/cloud/pools/{name}", "Show a node pool.")


@pool.command()
@click.argument("name")
@_add_field_options
@pass_session
def update(session: Session, name: str, file: Path | None, **options: Any) -> None:
    """Update the given fields of a node pool. Also clears failed machines, so the pool retries immediately."""
    path = f"/cloud/pools/{path_part(name)}"
    changes = _merge_file_and_option_fields(file, options)

    async def change(client: Any) -> Any:
        return await client.put(path, {**(await client.get(path)), **changes})

    print_in_output_format(session.output, session.ask(change))


add_request(
    pool,
    "rm",
    "DELETE",
    "/cloud/pools/{name}",
    "Delete a node pool. Its machines are drained, then deleted with the data on their disks.",
)
add_ignored_yes_option(pool.commands["rm"])
