"""The API route that lists long-running operations, such as deploys and restores, and what blocks them."""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from api.dispatch.call import Call
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.model.operation import OperationStage
from consensus.queries.operations import waiting_operations
from consensus.queries.operations.operation_claims import CLUSTER, list_claims
from consensus.store.state import State

_LISTED_ACTIVITIES = frozenset(OperationStage) - {
    OperationStage.RESTORE_UNDOABLE,
    OperationStage.BACKUP,
    OperationStage.DEPLOY_PENDING,
}


class LongOperation(Struct, frozen=True, kw_only=True):
    """A long-running operation that is in progress, or is blocked by another operation.

    Attributes:
        namespace: null for operations on nodes and on the cluster.
        title: a short description, such as ``the migration migrate``.
        message: a sentence that names the command to stop this operation, or the operation that blocks it. After a long
            wait, it also names the command to stop that one.
    """

    namespace: str | None
    title: str
    status: Literal["running", "waiting"]
    message: str


async def list_long_operations(call: Call) -> Response:
    """List long-running operations.

    These are the deploys, migrations, restores, upgrades and moves in progress, and the operations that wait for them.
    """
    state = call.state
    stacks = sorted(filter(call.reach.holds, waiting_operations.list_namespaces_that_may_wait(state)))
    items = [each for stack in stacks for each in _list_stack_operations(state, stack, call.now_s)]
    if call.reach.everywhere:
        items += _list_running_operations(state, CLUSTER)
        waiters = (
            each
            for node_id in sorted(state.nodes)
            for each in waiting_operations.list_operations_delaying_drain(state, node_id)
        )
        items += (_describe_waiting_operation(None, each) for each in waiters)
    return await call.paginate(items, lambda each: each)


def _list_stack_operations(state: State, stack: str, now_s: float) -> Iterator[LongOperation]:
    waiters = waiting_operations.list_waiting_operations(state, stack, now_s)
    titles = {each.title for each in waiters}
    yield from (each for each in _list_running_operations(state, stack) if each.title not in titles)
    yield from (_describe_waiting_operation(stack, each) for each in waiters)


def _list_running_operations(state: State, stack: str) -> Iterator[LongOperation]:
    for claim in {each.title: each for each in list_claims(state, stack, _LISTED_ACTIVITIES)}.values():
        yield LongOperation(namespace=stack or None, title=claim.title, status="running", message=claim.describe())


def _describe_waiting_operation(stack: str | None, waiter: waiting_operations.WaitingOperation) -> LongOperation:
    return LongOperation(namespace=stack, title=waiter.title, status="waiting", message=waiter.describe())


ROUTES = (
    Route(
        method="GET",
        path="/operations",
        access=Access.VIEW,
        permission="apps:read",
        handler=list_long_operations,
        listing=ListEndpointSpec("operations", LongOperation),
        sifted=True,
    ),
)
