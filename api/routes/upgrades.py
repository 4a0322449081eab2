"""API routes for rolling upgrades, which bring all nodes to the Hivemind version that one of them runs."""

from msgspec import Struct

from api.containers.cluster_upgrades import find_running_upgrade, list_upgrades
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, NotFound, Unavailable
from api.http.parameter import Parameter
from api.http.responses import Response
from api.interfaces.upgrade import CANCEL_UPGRADE, START_UPGRADE, Upgrade, UpgradeRequest
from api.resources.node_names import resolve_node_id
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.model.node import format_node_ids


class NewUpgrade(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to upgrade the cluster.

    Attributes:
        source: the node whose Hivemind build is installed on all nodes. Defaults to the node with the newest build.
        dry_run: whether to only check the cluster, and report what would be done.
    """

    source: str | None = None
    dry_run: bool = False


def _require_source_node_exists(call: Call, source: str | None) -> None:
    if source is not None and source not in call.state.nodes:
        raise InvalidRequest(
            f"source: expected a node such as {format_node_ids(call.state.nodes)}, got {source[:80]!r}"
        )


async def start_upgrade(call: Call) -> Response:
    """Back up the cluster's state, and start a rolling upgrade to the Hivemind version of one of its nodes.

    Nodes are upgraded one at a time, the leader last. The upgrade stops at the first node that does not come back.
    """
    body = await call.decode_body(NewUpgrade)
    source = body.source and resolve_node_id(call.state, call.identity, body.source)
    _require_source_node_exists(call, source)
    nodes = call.deps.nodes
    request = UpgradeRequest(source=source, dry_run=body.dry_run)
    upgrade = await nodes.call(call.deps.cluster.node_id, START_UPGRADE, request)
    if not body.dry_run:
        call.note(f"to build {upgrade.digest[:12]} of node {upgrade.source}")
    return Response(upgrade)


async def get_upgrade(call: Call) -> Response:
    """Get the current or the last upgrade."""
    source = call.query.text("source")
    _require_source_node_exists(call, source)
    found, problems = await list_upgrades(call.state, call.deps.nodes, source)
    if found:
        return Response(found[0])
    if source is not None and problems:
        raise Unavailable(problems[0].message)
    silent = f"; no response from {format_node_ids(each.node_id for each in problems)}" if problems else ""
    raise NotFound(f"no node knows of an upgrade{silent}")


async def cancel_upgrade(call: Call) -> Response:
    """Cancel the upgrade in progress after the current node. Upgraded nodes keep the new version."""
    running = await find_running_upgrade(call.state, call.deps.nodes)
    if running is None:
        raise Conflict("no upgrade is running")
    upgrade = await call.deps.nodes.call(running.source, CANCEL_UPGRADE, None)
    call.note()
    return Response(upgrade)


ROUTES = (
    Route(
        method="POST",
        path="/cluster/upgrade",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=start_upgrade,
        body=NewUpgrade,
        answer=Upgrade,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/cluster/upgrade",
        access=Access.ADMIN,
        permission="cluster:read",
        handler=get_upgrade,
        parameters=(Parameter("source", description="only an upgrade to the program of this node"),),
        answer=Upgrade,
    ),
    Route(
        method="POST",
        path="/cluster/upgrade/cancel",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=cancel_upgrade,
        answer=Upgrade,
        replicated=False,
    ),
)
