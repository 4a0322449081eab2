"""API routes for the preview environments of pull requests, and the handling of their webhook events."""

from api.dispatch.call import Call
from api.http.errors import NotFound, translate_refusal
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.views.preview import PreviewItem, make_preview_item
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import EndPreview, RecordPullRequest
from consensus.model.preview import Preview, PullRequest, make_preview_id
from consensus.outcomes import Refusal, RunStarted
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.stacks import previews


async def handle_pull_request_event(call: Call, stack: str, request: PullRequest) -> tuple[str | None, str]:
    """Record a pull request event. Return the ID of the run it started, if any, and a message for the git server."""
    name = make_preview_id(stack, request.number)
    # This node's state may be stale, so propose even an event that looks irrelevant, and let the state machine decide.
    outcome = (await call.deps.proposer.propose(RecordPullRequest(stack, request))).outcome
    if isinstance(outcome, Refusal):
        raise translate_refusal(outcome)
    if isinstance(outcome, RunStarted):
        return outcome.run_id, f"Preview {name} is being deployed"
    row = call.state.previews.get(name)
    if row is None:
        return (
            None,
            f"Ignored: {previews.explain_excluded_pull_request(call.state, stack, request) or 'the event is too old'}",
        )
    return None, f"Preview {name} is {row.status}{row.message and f': {row.message}'}"


def _list_visible_previews(call: Call) -> list[Preview]:
    """Return the previews of the stack named in the request path.

    Raises NotFound if the stack does not exist or the user may not see it.
    """
    stack = call.path["stack_name"]
    found = previews.list_previews(call.state, stack)
    exists = found or find_stack_pipeline(call.state, stack) is not None
    if not (exists and call.identity.get_allowed_namespaces(get_read_permission("apps")).holds(stack)):
        raise NotFound(f"there is no stack {stack!r} that follows a repository")
    return found


async def list_previews(call: Call) -> Response:
    """List the preview environments of a stack's pull requests, newest first. Ended previews are listed for 30 days."""
    state, shows_logs = call.state, call.identity.may_read_logs(call.path["stack_name"])
    return await call.paginate(
        _list_visible_previews(call), lambda row: make_preview_item(state, row, shows_logs=shows_logs)
    )


async def end_preview(call: Call) -> Response:
    """End a preview environment, and delete its objects and data. The pull request's next commit recreates it."""
    stack, number = call.path["stack_name"], call.path["number"]
    row = next((row for row in _list_visible_previews(call) if str(row.request.number) == number), None)
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:delete"), stack)
    if row is None:
        raise NotFound(f"stack {stack!r} has no preview of request {number!r}")
    await call.propose(EndPreview(row.id))
    return Response(Message(name=row.id, message="Preview ended successfully"))


_PATH = "/stacks/{stack_name}/previews"
ROUTES = (
    Route(
        method="GET",
        path=_PATH,
        access=Access.SELF,
        handler=list_previews,
        listing=ListEndpointSpec("previews", PreviewItem),
    ),
    Route(method="DELETE", path=_PATH + "/{number}", access=Access.SELF, handler=end_preview, answer=Message),
)
RESOURCE_TYPES = ()
