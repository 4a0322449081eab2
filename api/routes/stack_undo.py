"""The API route that rolls back the last change to a stack's code or settings."""

from typing import Annotated

from msgspec import Meta, Struct

from api.deploy_engine.commit.submission import retry_on_stack_change
from api.dispatch.call import Call
from api.http.responses import Response
from api.resources.route import Route
from api.routes.stack_deploys import require_numbered_deploy
from api.routes.stacks import require_visible_stack_apps
from api.stacks.undo import StackUndoAnswer, undo_last_stack_change
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.model.stack_deploy import Timeout


class StackChangeUndoBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for rolling back a stack's last change.

    Attributes:
        deploy: the number of a retained deploy to roll back to instead. Services added since that deploy are kept.
        dry_run: whether to return the changes without making them.
        timeout: works as it does for a deploy.
        keep_secrets: whether all secrets keep their current values. Otherwise, a warning names those that return to an
            earlier value.
    """

    deploy: Annotated[int, Meta(ge=1, le=2**53)] | None = None
    dry_run: bool = False
    timeout: Timeout | None = None
    keep_secrets: bool = False


async def undo_stack_change(call: Call) -> Response:
    """Undo the last change of a stack's code or settings, without a build.

    Databases added with `hivemind database add`, their passwords, volumes, domains and the access controls of routes
    are not rolled back.
    """
    body = await call.decode_body(StackChangeUndoBody) if await call.has_body() else StackChangeUndoBody()
    require_visible_stack_apps(call)
    stack = call.path["stack_name"]
    for need in (VIEW_ENV, RequiredPermission(Access.OPERATE, "apps:update")):
        call.identity.authorise_in_namespace(need, stack)

    async def attempt() -> StackUndoAnswer:
        chosen = None if body.deploy is None else require_numbered_deploy(call, stack, body.deploy)
        return await undo_last_stack_change(
            call, stack, chosen, body.timeout or 0.0, dry_run=body.dry_run, keep_secrets=body.keep_secrets
        )

    return Response(await retry_on_stack_change(call, stack, attempt))


ROUTES = (
    Route(
        method="POST",
        path="/stacks/{stack_name}/undo",
        access=Access.SELF,
        handler=undo_stack_change,
        body=StackChangeUndoBody,
        answer=StackUndoAnswer,
        batchable=False,
        replicated=False,
    ),
)
