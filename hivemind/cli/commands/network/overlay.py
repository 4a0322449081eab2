"""The ``hivemind overlay`` commands, which manage the network that connects the containers of all nodes."""

import click

from consensus.model.overlay_network import Encryption
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "NODE": "node_id",
    "MODE": "mode",
    "SUBNET": "subnet",
    "STATUS": "overlay_status",
    "WHY": "overlay_message",
}


@click.group()
def overlay() -> None:
    """Manage the overlay network, which connects containers across nodes."""


@overlay.command("ls")
@as_list_command(_COLUMNS)
def ls(session: Session) -> list[Row]:
    """List each node's subnet and overlay status."""
    return list(session.ask(lambda client: client.get("/overlay"))["nodes"])


add_request(overlay, "info", "GET", "/overlay", "Show the address ranges and their usage.")


@overlay.command()
@click.argument("how", type=click.Choice([each.value for each in Encryption]))
@pass_session
def encrypt(session: Session, how: str) -> None:
    """Turn WireGuard encryption between nodes on or off. All nodes must support it."""
    print_in_output_format(session.output, session.ask(lambda client: client.put("/overlay", {"encryption": how})))


@overlay.command()
@click.argument("cidr")
@pass_session
def extend(session: Session, cidr: str) -> None:
    """Add an address range for containers, such as 10.246.0.0/16.

    With the first IPv6 range, such as fd12:3456:789a::/48, containers get IPv6 addresses in addition to IPv4.
    """
    print_in_output_format(session.output, session.ask(lambda client: client.post("/overlay/ranges", {"range": cidr})))
