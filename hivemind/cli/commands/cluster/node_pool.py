"""``hivemind pool …``: node pools."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.cluster.cloud import parse_pairs
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.templates.verbs import add_list, add_request
from hivemind.client.address import path_part
from hivemind.terminal.printing import show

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
    click.option("--min", type=click.IntRange(min=0), help="The least number of machines (default: 0)."),
    click.option("--max", type=click.IntRange(min=0), help="The largest number of machines."),
    click.option("--provider", help="The name of a cloud provider, as in `hivemind cloud-provider ls`."),
    click.option("--type", "instance_type", help="As in `hivemind cloud types PROVIDER`."),
    click.option("--zone", help="By default the provider chooses."),
    click.option("--disk", "disk_size_gb", type=click.IntRange(min=1), help="Size of the disk in GB."),
    click.option("--image", help="In the provider's words (default: the newest Debian)."),
    click.option("--network", help="As in `hivemind cloud networks PROVIDER`."),
    click.option("--ssh-key", "ssh_keys", multiple=True, help="As in `hivemind cloud ssh-keys PROVIDER`."),
    click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="A tag of the machines at the provider."),
    click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="A label of the nodes."),
    click.option("--remove-after", metavar="DURATION", help="Remove a machine that was not needed so long (10m)."),
    click.option("--monthly-cost-limit", type=float, help="What all machines may cost a month."),
    click.option("--hourly-price", type=float, help="Of one machine (default: the provider's, if it tells that)."),
    click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with further fields."),
)


_add_field_options = combine_options(_FIELDS)


def _collect_fields(file: Path | None, options: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of the file and of the options; options win."""
    body: dict[str, Any] = {} if file is None else read_body(file)
    for name in ("tags", "labels"):
        options[name] = parse_pairs(options[name], f"--{name.removesuffix('s')}")
    return {**body, **{name: value for name, value in options.items() if value not in (None, (), {})}}


@click.group()
def pool() -> None:
    """Manage node pools, whose cloud machines follow what containers need."""


add_list(pool, "/cloud/pools", "pools", _COLUMNS, "List the node pools.")


@pool.command()
@click.argument("name")
@_add_field_options
@pass_session
def create(session: Session, name: str, file: Path | None, **options: Any) -> None:
    """Create a node pool.

    `--max`, `--provider` and `--type` are required, here or in the file.
    """
    body = {**_collect_fields(file, options), "name": name}
    missing = [flag for flag, field in _REQUIRED.items() if field not in body]
    if missing:
        raise click.UsageError(f"missing: {', '.join(missing)}")
    show(session.output, session.ask(lambda client: client.post("/cloud/pools", body)))


_REQUIRED = {"--max": "max", "--provider": "provider", "--type": "instance_type"}

add_request(pool, "info", "GET", "/cloud/pools/{name}", "Show a node pool.")


@pool.command()
@click.argument("name")
@_add_field_options
@pass_session
def update(session: Session, name: str, file: Path | None, **options: Any) -> None:
    """Change the given fields of a node pool. Failed machines are forgotten, so it tries again at once."""
    path = f"/cloud/pools/{path_part(name)}"
    changes = _collect_fields(file, options)

    async def change(client: Any) -> Any:
        return await client.put(path, {**(await client.get(path)), **changes})

    show(session.output, session.ask(change))


add_request(pool, "rm", "DELETE", "/cloud/pools/{name}", "Delete a node pool. Its machines are drained, then deleted.")
