"""The ``hivemind address`` commands, which manage floating IP addresses."""

import click

from hivemind.cli.commands.cluster.cloud import parse_key_value_pairs
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client import Client
from hivemind.client.address import path_part
from hivemind.progress.polling import poll_until
from hivemind.terminal.notes_and_exit_codes import exit_with_note_on_ctrl_c
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format

_COLUMNS = {
    "ADDRESS": "address",
    "STATUS": "status",
    "HOLDER": "holders",
    "STANDBY": "standby",
    "NODE LABELS": "node_selector",
    "PROVIDER": "provider",
    "MESSAGE": "message",
}


@click.group()
def address() -> None:
    """Manage floating IP addresses, which fail over between nodes.

    \b
    hivemind address create 192.168.1.50
    hivemind address ls
    """


def _add_standby_column(row: Row) -> Row:
    return {**row, "standby": [each["node_id"] for each in row["candidates"] if each["state"] == "standby"]}


add_list_command(address, "/addresses", "addresses", _COLUMNS, "List floating addresses.", row=_add_standby_column)
add_request(address, "info", "GET", "/addresses/{address}", "Show a floating address and its candidate nodes.")


@address.command()
@click.argument("address")
@click.option(
    "--node-label",
    "node_labels",
    multiple=True,
    metavar="KEY=VALUE",
    help="Only nodes with this label may hold the address (repeatable).",
)
@click.option("--interface", help="Network interface (default: the one whose subnet contains the address).")
@click.option("--provider", help="Cloud provider of the floating address, from `hivemind cloud-provider ls`.")
@click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
@click.option("--detach", "-d", is_flag=True, help="Do not wait until a node holds the address.")
@click.option("--timeout", type=DurationType(), default=60.0, show_default=True, help="Time to wait for a holder.")
@pass_session
def create(
    session: Session,
    address: str,
    node_labels: tuple[str, ...],
    interface: str | None,
    provider: str | None,
    labels: tuple[str, ...],
    detach: bool,
    timeout: float,
) -> None:
    """Create a floating address, and wait until a node holds it.

    ADDRESS is an unused IPv4 or IPv6 address in the nodes' subnet, outside the DHCP range. With `--provider`, it is an
    existing floating address in your account.
    """
    body = {
        "address": address,
        "node_selector": parse_key_value_pairs(node_labels, "--node-label"),
        "interface": interface,
        "provider": provider,
        "labels": parse_key_value_pairs(labels, "--label"),
    }
    answer = extract_and_print_warnings(session.output, session.ask(lambda client: client.post("/addresses", body)))
    if not detach:
        with exit_with_note_on_ctrl_c(
            f"The address stays: `hivemind address info {answer['address']}` shows its holder."
        ):
            (holder,) = _wait_until_node_holds_address(session, answer["address"], timeout)["holders"]
        answer["message"] = f"Address created, and held by {holder}"
    print_in_output_format(session.output, answer)


def _wait_until_node_holds_address(session: Session, address: str, timeout_s: float) -> Row:
    """Wait until exactly one node holds the address, and return its details.

    Raises ClickException after `timeout_s`.
    """
    seen: Row = {"status": "unknown", "message": "the server did not respond in time"}

    async def look(client: Client) -> bool:
        seen.update(await client.get(f"/addresses/{path_part(address)}"))
        return bool(seen["status"] == "held")

    session.run(lambda client: poll_until(lambda: look(client), timeout_s))
    if seen["status"] != "held":
        raise click.ClickException(
            f"{address} was created, but is {seen['status']} after {timeout_s:g} s: {seen['message']}."
            f" `hivemind address info {address}` shows each node"
        )
    return seen


add_request(
    address,
    "rm",
    "DELETE",
    "/addresses/{address}",
    "Delete floating addresses. They are not released at the cloud provider.",
)
