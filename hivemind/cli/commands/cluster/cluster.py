"""The ``hivemind cluster`` command group, and ``hivemind leave``, which removes a node from its cluster."""

import os
from pathlib import Path
from urllib.parse import urlsplit

import click
from msgspec.structs import replace
lazy import psutil

from hivemind.cli.commands.cluster.join_token import token
from hivemind.cli.commands.cluster.keys import keys
from hivemind.cli.commands.cluster.upgrade import upgrade
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import add_request
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import extract_and_print_warnings
lazy from hivemind.config import default_data_dir


@click.group()
def cluster() -> None:
    """Manage the cluster."""


add_request(cluster, "status", "GET", "/cluster", "Show the leader, voters, log index and nodes.")


@cluster.command("transfer-leader")
@click.argument("node", required=False)
@pass_session
def transfer_leader(session: Session, node: str | None) -> None:
    """Transfer leadership to NODE (default: the most up-to-date other voter).

    Use this before maintenance on the leader's machine.
    """
    click.echo(session.run(lambda client: client.transfer_leader(node)).message)


cluster.add_command(keys)
cluster.add_command(token)
cluster.add_command(upgrade)
add_request(
    cluster,
    "correct-timestamps",
    "POST",
    "/cluster/correct-timestamps",
    "Set back the timestamps that a wrong clock has dated in the future. Check the clocks first: there is no undo.",
)
add_request(
    cluster,
    "rotate-ca",
    "POST",
    "/cluster/rotate-ca",
    "Rotate the cluster's CA without downtime, for example after a machine is stolen. All nodes must be up.",
)
add_request(
    cluster,
    "rotate-secrets-key",
    "POST",
    "/cluster/rotate-secrets-key",
    "Rotate the key that encrypts secrets in the cluster's state and its backups.",
)


@click.command()
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@pass_session
def leave(session: Session, yes: bool) -> None:
    """Drain this machine's node, remove it from the cluster, and stop its daemon.

    With --server or HIVEMIND_SERVER, or on a machine that never had a node, the server's node leaves. Unreplicated
    volumes stay on the machine: move them first with `hivemind volume move`. The node leaves only after its replicated
    volumes have moved. `hivemind node info` shows the progress, and `node activate` cancels the wait.
    """
    # Disable failover. Otherwise another node might respond in place of this machine's node, and be removed instead.
    session = replace(session, fails_over=False)
    info = session.ask(lambda client: client.get("/cluster"))
    node_id, address = _find_leaving_node(session, info["node_id"])
    if not yes:
        question = f"Drain node {node_id} at {address}, remove it from cluster {info['id']} and delete its state?"
        click.confirm(question, abort=True)
    extract_and_print_warnings("table", session.ask(lambda client: client.post(f"/nodes/{path_part(node_id)}/leave")))
    click.echo(f"Node {node_id} at {address} is draining and will leave the cluster")


def _find_leaving_node(session: Session, asked: str) -> tuple[str, str]:
    """Return the ID and address of the node that should leave. `asked` is the node that the CLI is connected to.

    Raises click.UsageError if the user probably means this machine's node, but that node cannot be identified among the
    cluster's members.
    """
    addresses = {node["id"]: node["address"] for node in fetch_all_rows(session, "/nodes", "nodes")}
    if session.server_is_given:
        return asked, addresses[asked]
    own = {each.address for found in psutil.net_if_addrs().values() for each in found}
    here = [node_id for node_id, address in addresses.items() if address in own]
    if len(here) == 1:
        return here[0], addresses[here[0]]
    hosts = {urlsplit(server if "://" in server else f"//{server}").hostname for server in session.servers}
    is_local = asked in here or hosts <= {"localhost", *own}
    if not is_local and (here or any(map(os.path.exists, _list_default_data_dirs()))):
        raise click.UsageError(
            "this machine has or had a node, and no single member of the cluster has its address. Name the node that"
            f" leaves: `--server {session.servers[0]}` is node {asked}"
        )
    return asked, addresses[asked]


def _list_default_data_dirs() -> list[Path]:
    """Return the default data directories of the systemd service and of this user's daemon.

    These directories still exist after a node has left the cluster.
    """
    return [Path("/var/lib/hivemind"), default_data_dir()]
