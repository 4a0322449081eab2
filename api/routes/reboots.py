"""API routes for rolling reboots, which reboot the cluster's machines one at a time."""

from api.containers.cluster_upgrades import find_running_upgrade
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, NotFound, require_feature_level
from api.http.responses import Response
from api.interfaces.reboots import CHECK_REBOOT
from api.resources.route import Route
from api.views.node import VIEW_CONTAINERS
from api.views.reboot import RebootBody, RebootPlan, RebootState, make_reboot_state_view
from consensus.authorization.access import Access
from consensus.commands import BeginReboot, CancelReboot
from consensus.log.feature_levels import get_introducing_level
from consensus.model.node import NodeStatus
from consensus.model.sizes_and_durations import duration_s
from consensus.queries.operations.reboots import find_running_reboot


def _choose_nodes_to_reboot(call: Call, body: RebootBody) -> list[str]:
    for node_id in body.nodes:
        if node_id not in call.state.nodes:
            raise NotFound(f"nodes: there is no node {node_id[:80]!r}")
    members = (node.id for node in call.state.nodes.values() if node.status is not NodeStatus.LEFT)
    return body.nodes or sorted(members, key=lambda node_id: (node_id == call.deps.cluster.leader_id, node_id))


async def reboot_nodes(call: Call) -> Response:
    """Start a rolling reboot, which drains, reboots and reactivates one node at a time.

    If the reboot is rejected, the error lists all the reasons.
    """
    body = await call.decode_body(RebootBody)
    raise_for_problems(body.problems())
    require_feature_level(call.state.feature_level, get_introducing_level(BeginReboot))
    node_ids = _choose_nodes_to_reboot(call, body)
    order = BeginReboot(tuple(node_ids), body.accept_gap, duration_s(body.timeout))
    if call.is_idempotent_retry and not body.dry_run and (run := find_running_reboot(call.state)) is not None:
        # This is a retry, and the checks would object to the reboot that the first attempt started. The state machine
        # returns the outcome of that attempt.
        await call.propose(order)
        return Response(RebootPlan(nodes=list(run.node_ids), problems=[], gaps=[]))
    found = await call.deps.nodes.call(call.deps.cluster.node_id, CHECK_REBOOT, node_ids)
    problems, gaps = found.problems, found.gaps
    if await find_running_upgrade(call.state, call.deps.nodes) is not None:
        problems = ["an upgrade of the cluster is in progress", *problems]
    if not call.identity.get_allowed_namespaces(VIEW_CONTAINERS).everywhere:
        gaps = ["something would stop; the details need the permission containers:read"] if gaps else []
    if not body.dry_run:
        if reasons := [*problems, *([] if body.accept_gap else gaps)]:
            advice = [] if problems else ["--accept-gap (`accept_gap` in the API) reboots anyway"]
            raise Conflict("\n".join(["no machine was rebooted:", *(f"  {each}" for each in reasons), *advice]))
        await call.propose(order)
    return Response(RebootPlan(nodes=node_ids, problems=problems, gaps=gaps))


async def get_reboot_status(call: Call) -> Response:
    """Get the progress of the current or the last reboot."""
    return Response(make_reboot_state_view(call.state, call.identity.get_allowed_namespaces(VIEW_CONTAINERS)))


async def cancel_reboot(call: Call) -> Response:
    """Cancel the rolling reboot and the drain that it started.

    The cluster keeps waiting for a machine that is already rebooting, unless you cancel a second time. After a failed
    reboot, cancelling resolves the alert.
    """
    await call.propose(CancelReboot())
    return await get_reboot_status(call)


ROUTES = (
    Route(
        method="POST",
        path="/cluster/reboot",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=reboot_nodes,
        body=RebootBody,
        answer=RebootPlan,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/cluster/reboot",
        access=Access.VIEW,
        permission="nodes:read",
        handler=get_reboot_status,
        answer=RebootState,
    ),
    Route(
        method="POST",
        path="/cluster/reboot/cancel",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=cancel_reboot,
        answer=RebootState,
        replicated=False,
    ),
)
