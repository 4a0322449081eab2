"""Follow a cluster upgrade from the CLI, even while the node that serves the API restarts."""

from collections.abc import Callable
from typing import Any

import trio

from hivemind.cli.connection.session import Session
from hivemind.client import ApiError, Client, ServerUnreachable, UntrustedServer
from hivemind.terminal.progress import show_bar

_POLL_INTERVAL_S = 1.5
_OUTAGE_TIMEOUT_S = 600.0
"""How long to tolerate an unreachable server. This is longer than a node needs to roll back an upgrade."""
_PARTICIPATING_STATUSES = ("waiting", "upgrading", "upgraded", "rolled_back", "failed")


def follow_upgrade(session: Session, upgrade: dict[str, Any]) -> dict[str, Any]:
    """Show the progress of a running upgrade, and return its final state. Raises ClientError."""
    with show_bar("upgrading") as progress:
        said: dict[str, str] = {}

        def say(topic: str, line: str) -> None:
            if line and said.get(topic) != line:
                progress.say(line)
            said[topic] = line

        def show(now: dict[str, Any]) -> None:
            turns = [node for node in now["nodes"] if node["status"] in _PARTICIPATING_STATUSES]
            for node in turns:
                if node["status"] in ("upgrading", "upgraded"):
                    say(f"node {node['node_id']}", f"{node['node_id']}: {node['message'] or node['status']}")
            say("upgrade", now["message"] if now["status"] == "running" else "")
            if turns:
                progress.update(sum(node["status"] == "upgraded" for node in turns), len(turns))

        return session.run(lambda client: _poll_upgrade(client, upgrade, show, lambda line: say("server", line)))


async def _poll_upgrade(
    client: Client, upgrade: dict[str, Any], show: Callable[[dict[str, Any]], None], remark: Callable[[str], None]
) -> dict[str, Any]:
    heard_at_s = trio.current_time()
    show(upgrade)
    while upgrade["status"] == "running":
        await trio.sleep(_POLL_INTERVAL_S)
        try:
            upgrade = await client.get("/cluster/upgrade", source=upgrade["source"])
        except (ServerUnreachable, ApiError) as error:
            is_passing = error.status in (429, 502, 503, 504) if isinstance(error, ApiError) else True
            if (
                not is_passing
                or isinstance(error, UntrustedServer)
                or trio.current_time() - heard_at_s > _OUTAGE_TIMEOUT_S
            ):
                raise
            remark(f"no response from {client.server}; waiting")
        else:
            heard_at_s = trio.current_time()
            remark("")
            show(upgrade)
    return upgrade
