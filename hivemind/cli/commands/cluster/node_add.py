"""The ``hivemind node add`` command, which installs Hivemind on another machine over SSH."""

import shlex
import subprocess
import sys
from typing import Any

import click

from hivemind.cli.commands.cluster.install_source import InstallSource, find_install_source
from hivemind.cli.connection.session import Session, pass_session
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.installation.script import script
lazy from hivemind.progress.polling import poll_until

_LIFETIME = "1h"
_JOINS_WITHIN_S = 60.0
_CHECKS = """\
[ "$(id -u)" -eq 0 ] || { echo 'error: expected root: log in as root, or use --sudo' >&2; exit 1; }
[ ! -e /var/lib/hivemind/identity ] || { echo 'error: this machine is already a node' >&2; exit 1; }
"""


@click.command()
@click.argument("destination", metavar="[USER@]HOST")
@click.option("--port", "-p", type=click.IntRange(1, 65535), help="SSH port.")
@click.option("--identity", "-i", type=click.Path(exists=True), help="SSH private key file.")
@click.option("--sudo", is_flag=True, help="Become root with passwordless sudo.")
@pass_session
def add(session: Session, destination: str, port: int | None, identity: str | None, sudo: bool) -> None:
    """Install Hivemind on another machine over SSH, and join it to the cluster.

    The machine must be able to reach the nodes' addresses directly.
    """
    if destination.startswith("-"):
        raise click.UsageError(f"expected [USER@]HOST, got {destination!r}")

    async def prepare(client: AsyncRequests) -> tuple[InstallSource, dict[str, Any]]:
        source = await find_install_source(client)
        body = {"expires_in": _LIFETIME, "uses": 1, "description": f"node add {destination}"[:200]}
        return source, await client.post("/cluster/join-tokens", body)

    source, token = session.ask(prepare)
    options = [*(("-p", str(port)) if port else ()), *(("-i", identity) if identity else ())]
    # Pass the token on standard input, so that it does not appear in process listings.
    text = _CHECKS + f"HIVEMIND_JOIN_TOKEN={shlex.quote(token['token'])}\nexport HIVEMIND_JOIN_TOKEN\n"
    text += script(source.url, source.join)
    command = ["ssh", *options, "--", destination, "sudo -n sh -s" if sudo else "sh -s"]
    try:
        done = subprocess.run(command, input=text.encode(), check=False)
    except FileNotFoundError:
        raise click.ClickException("ssh is not installed on this machine") from None
    if done.returncode != 0:
        session.ask(lambda client: client.delete(f"/cluster/join-tokens/{token['id']}"))
        click.echo(f"hivemind: {destination} is not installed: ssh exited with {done.returncode}", err=True)
        sys.exit(1)
    click.echo(f"{destination} is node {session.run(lambda client: _wait_for_join(client, token['id']))}")


async def _wait_for_join(client: Client, token_id: str) -> str:
    """Wait for a node to join with the token, and return its name."""
    nodes: list[str] = []

    async def look() -> bool:
        tokens = (await client.get("/cluster/join-tokens?limit=1000"))["join_tokens"]
        nodes.extend(node for token in tokens if token["id"] == token_id for node in token["used_by"])
        return bool(nodes)

    await poll_until(look, _JOINS_WITHIN_S)
    if not nodes:
        raise click.ClickException(
            "Hivemind is installed there, but has not joined: see `journalctl -u hivemind` on that machine"
        )
    return nodes[0]
