"""API routes to list, get and cancel the deploys of a stack, and to roll back to an earlier deploy."""

from msgspec import Struct
from msgspec.structs import asdict, replace

from api.deploy_engine.commit.execution import dry_run_plan
from api.deploy_engine.commit.submission import retry_on_stack_change
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from api.routes.stacks import require_visible_stack_apps
from api.stacks.compose_deploy import StackAnswer
from api.views.stack import LazyStackView, apps_by_stack
from api.views.stack_deploy import StackDeployDetail, StackDeployItem, make_stack_deploy_detail, make_stack_deploy_item
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import AdvanceStackDeploy
from consensus.log.feature_levels import STORED_DECISIONS
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus, Timeout, make_deploy_id
from consensus.queries.deploys.stack_deploys import find_newest_deploy, find_rollback_checkpoint, list_deploys
lazy from api.stacks.rollbacks import prepare_checkpoint_rollback, run_rollback


class StackRedeployBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for rolling back to an earlier deploy.

    Attributes:
        timeout: works as it does for a deploy.
        keep_secrets: whether all secrets keep their current values. Otherwise, a warning names those that return to an
            earlier value.
    """

    timeout: Timeout | None = None
    keep_secrets: bool = False


async def list_stack_deploys(call: Call) -> Response:
    """List the retained deploys of a stack, newest first."""
    require_visible_stack_apps(call)
    state, now_s, watch_s = call.state, call.now_s, call.deps.deploy_watch_s
    rows = list_deploys(state, call.path["stack_name"])[::-1]
    return await call.paginate(rows, lambda row: make_stack_deploy_item(state, row, now_s, watch_s))


async def get_stack_deploy(call: Call) -> Response:
    """Get a deploy of a stack, with the progress of its services or its result."""
    return _make_deploy_response(call, _require_deploy(call))


async def cancel_stack_deploy(call: Call) -> Response:
    """Cancel a deploy in progress, which rolls the stack back. A running migration finishes first."""
    stack = _require_deploy(call).stack
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:update"), stack)
    await retry_on_stack_change(call, stack, lambda: _cancel_deploy(call))
    return _make_deploy_response(call, _require_deploy(call))


async def redeploy_stack(call: Call) -> Response:
    """Roll a stack back to a retained deploy.

    That deploy's version is applied as a new atomic deploy. The data in volumes is unchanged.
    """
    body = await call.decode_body(StackRedeployBody) if await call.has_body() else StackRedeployBody()
    stack = _require_deploy(call).stack
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:update"), stack)
    rollback = await retry_on_stack_change(
        call,
        stack,
        lambda: run_rollback(call, _require_deploy(call), body.timeout or 0.0, keep_secrets=body.keep_secrets),
    )
    return Response(StackAnswer(name=stack, message="Stack rollback started", **asdict(rollback.result)))


async def _cancel_deploy(call: Call) -> None:
    row = _require_deploy(call)
    if row.status.is_final or row.status is StackDeployStatus.ROLLING_BACK:
        raise Conflict(f"deploy {row.number} of stack {row.stack!r} cannot be cancelled: its status is {row.status}")
    status, message = StackDeployStatus.ROLLING_BACK, f"cancelled by {call.identity.username}"
    if (known := find_rollback_checkpoint(call.state, row)) is None:
        status, message = StackDeployStatus.FAILED, f"{message}; there is nothing to roll back to, so its services stay"
    else:
        # The leader rolls back with the permissions of the deploy's author, so check that the caller may make the same
        # changes.
        rollback = await prepare_checkpoint_rollback(call, known, [], row)
        call.is_recovery = True
        await dry_run_plan(call, rollback.plan.changes, applied=False)
    command = AdvanceStackDeploy(
        stack=row.stack, number=row.number, version=row.version, status=status, message=message
    )
    await call.propose(replace(command, cancels=call.state.feature_level >= STORED_DECISIONS))


def _require_deploy(call: Call) -> StackDeploy:
    require_visible_stack_apps(call)
    stack, number = call.path["stack_name"], call.path["number"]
    if not (number.isascii() and number.isdecimal() and len(number) < 19):
        raise InvalidRequest(f"number: expected the number of a deploy, got {number[:40]!r}")
    return require_numbered_deploy(call, stack, int(number))


def require_numbered_deploy(call: Call, stack: str, number: int) -> StackDeploy:
    row = call.state.stack_deploys.get(make_deploy_id(stack, number))
    if row is None:
        known = ", ".join(str(each.number) for each in list_deploys(call.state, stack)) or "none"
        raise NotFound(f"stack {stack!r} has no deploy {number}; the retained ones are: {known}")
    return row


def _make_deploy_response(call: Call, row: StackDeploy) -> Response:
    shows_logs = call.identity.may_read_logs(row.stack)
    state, now_s, watch_s = call.state, call.now_s, call.deps.deploy_watch_s
    detail = make_stack_deploy_detail(state, row, now_s, watch_s, shows_logs=shows_logs)
    if row.status.is_final and row is find_newest_deploy(state, row.stack):
        apps = apps_by_stack(state).get(row.stack, ())
        # The deploy's `source` names its variables anyway.
        stack = LazyStackView(state, row.stack, apps, now_s, watch_s, shows_logs=shows_logs, shows_variables=True)
        outage = stack.outage if row.status is StackDeployStatus.SUCCEEDED else ""
        detail = replace(detail, outage=outage, next_steps=stack.next_steps)
    return Response(detail)


ROUTES = (
    Route(
        method="GET",
        path="/stacks/{stack_name}/deploys",
        access=Access.SELF,
        handler=list_stack_deploys,
        listing=ListEndpointSpec("deploys", StackDeployItem),
    ),
    Route(
        method="GET",
        path="/stacks/{stack_name}/deploys/{number}",
        access=Access.SELF,
        handler=get_stack_deploy,
        answer=StackDeployDetail,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/deploys/{number}/cancel",
        access=Access.SELF,
        handler=cancel_stack_deploy,
        answer=StackDeployDetail,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/deploys/{number}/redeploy",
        access=Access.SELF,
        handler=redeploy_stack,
        body=StackRedeployBody,
        answer=StackAnswer,
        batchable=False,
        replicated=False,
    ),
)
