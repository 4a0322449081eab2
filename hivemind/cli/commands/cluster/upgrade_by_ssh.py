"""Implements ``hivemind cluster upgrade --ssh``, for nodes whose daemons cannot upgrade themselves.

It runs the install script on those nodes over SSH.
"""

import subprocess
from typing import Any

import click
import trio

from hivemind.cli.connection.session import Session
from hivemind.client import ApiError, Client, ServerUnreachable, UntrustedServer
from hivemind.client.address import path_part

_SETTLE_S = 120.0
_PAUSE_S = 1.5
_CHECKS = """\
[ "$(id -u)" -eq 0 ] || { echo 'error: expected root: log in as root, or use --sudo' >&2; exit 1; }
[ -L /usr/local/lib/hivemind/current ] || { echo 'error: the install script has not installed this node' >&2; exit 1; }
"""


def upgrade_by_ssh(session: Session, source: str, user: str, *, sudo: bool) -> bool:
    """Install the Hivemind version of node `source` over SSH on the nodes that need it, one at a time.

    Only nodes that the install script can upgrade are included.

    Returns whether there were any such nodes. Raises click.ClickException at the first node that fails to upgrade.
    """
    done: set[str] = set()
    while True:
        # Plan again for each node, which rechecks the cluster and puts the current leader last.
        nodes = session.run(lambda client: _wait_for_accepted_upgrade_plan(client, source))["nodes"]
        left = [node for node in nodes if node["status"] == "manual" and node["method"] in ("", "script")]
        if failed := done & {node["node_id"] for node in left}:
            raise click.ClickException(f"node {failed.pop()} does not run the new version after its install script")
        if not left:
            return bool(done)
        _run_install_script_over_ssh(session, left[0], user, sudo=sudo)
        done.add(left[0]["node_id"])


async def _wait_for_accepted_upgrade_plan(client: Client, source: str) -> dict[str, Any]:
    """Retry an upgrade dry run until the cluster is healthy enough to accept it, and return the plan.

    Raises ClientError.
    """
    deadline_s = trio.current_time() + _SETTLE_S
    while True:
        try:
            return dict(await client.post("/cluster/upgrade", {"source": source, "dry_run": True}))
        except (ServerUnreachable, ApiError) as error:
            is_passing = error.status in (409, 503) if isinstance(error, ApiError) else True
            if not is_passing or isinstance(error, UntrustedServer) or trio.current_time() > deadline_s:
                raise
        await trio.sleep(_PAUSE_S)


def _run_install_script_over_ssh(session: Session, node: dict[str, Any], user: str, *, sudo: bool) -> None:
    address = session.ask(lambda client: client.get(f"/nodes/{path_part(node['node_id'])}"))["address"]
    click.echo(f"{node['node_id']}: running the install script as {user}@{address}", err=True)
    command = ["ssh", "-l", user, "--", address, "sudo -n sh -s" if sudo else "sh -s"]
    try:
        # Redirect to standard error, because standard output is for the report, which may be JSON.
        done = subprocess.run(command, input=f"{_CHECKS}{node['command']}\n".encode(), stdout=2, check=False)
    except FileNotFoundError:
        raise click.ClickException("ssh is not installed on this machine") from None
    if done.returncode != 0:
        raise click.ClickException(f"node {node['node_id']} was not upgraded: ssh exited with {done.returncode}")
