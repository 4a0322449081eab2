"""Validates and executes GraphQL requests."""

from contextlib import suppress
from functools import partial
from typing import Any

import trio
from graphql import (
    DocumentNode,
    ExecutionResult,
    GraphQLError,
    OperationDefinitionNode,
    OperationType,
    execute_sync,
    get_operation_ast,
    parse,
    validate,
)
from msgspec import Struct, field

from api.auth.identity import Identity
from api.deps import Deps
from api.events.feed import EventFilter, list_stored_events
from api.graphql import limits
from api.graphql.context import QueryContext
from api.graphql.schema import schema
from api.graphql.singletons import VIEW_EVENTS
from api.http.errors import InvalidRequest, to_api_error
from api.resources.mirror_status import LIST_TIMEOUT_S
from api.routes.images import list_node_images
from consensus.authorization.access import READ_LOGS
from consensus.store.state import State
from runtime.container_access import GatewayError

INLINE_COST = 200
"""Queries with a higher cost run in a worker thread, because they would block the event loop for milliseconds."""
INLINE_BYTES = 1024 * 1024
INLINE_VALUES = 2000
MAX_CONCURRENT_STATS = 16
MAX_STATS = 200
STATS_TIMEOUT_S = 5.0
MAX_ERRORS = 10


class Request(Struct, frozen=True):
    """A GraphQL request: the body of ``POST /graphql``, or the payload of a WebSocket `subscribe` message."""

    query: str
    variables: dict[str, Any] | None = None
    operationName: str | None = None
    extensions: dict[str, Any] = field(default_factory=dict)


class PreparedRequest(Struct, frozen=True):
    document: DocumentNode
    operation: OperationDefinitionNode
    request: Request
    cost: int

    @property
    def is_subscription(self) -> bool:
        return self.operation.operation is OperationType.SUBSCRIPTION


class Rejected(Exception):
    """The request is invalid and was not executed; `errors` has the reasons."""

    def __init__(self, errors: list[GraphQLError]) -> None:
        super().__init__(errors[0].message)
        self.errors = errors


class AnswerTooLarge(GraphQLError):
    """Execution was aborted because the response exceeded a limit. This is then the result's only error."""


def parse_and_validate(request: Request) -> PreparedRequest:
    """Parse and validate a request. Raises Rejected."""
    try:
        document = parse(request.query, max_tokens=limits.MAX_TOKENS)
        errors = validate(schema(), document, max_errors=MAX_ERRORS)
        if errors:
            raise Rejected(errors)
        operation = get_operation_ast(document, request.operationName)
        if operation is None:
            raise GraphQLError("operationName: expected the name of one of the query's operations")
        cost = limits.check_depth_and_cost(document, operation, request.variables or {})
    except GraphQLError as error:
        raise Rejected([error]) from None
    except RecursionError:
        raise Rejected([GraphQLError("the query is nested too deeply")]) from None
    return PreparedRequest(document, operation, request, cost)


async def execute(prepared: PreparedRequest, deps: Deps, identity: Identity, state: State) -> ExecutionResult:
    """Execute a query against a single State snapshot, and return its result."""
    context = QueryContext(deps, identity, state)
    result = await _execute_pass(prepared, context)
    has_asked = await context.fetch_live_statuses(LIST_TIMEOUT_S)
    if has_asked or context.wanted_stats or context.wanted_events or context.wanted_images:
        await _fetch_container_metrics(context, deps)
        await _fetch_events(context, deps)
        await _fetch_images(context, deps)
        result = await _execute_pass(prepared, context)
    return result


async def execute_subscription_for_event(
    prepared: PreparedRequest, deps: Deps, identity: Identity, state: State, event: Any
) -> ExecutionResult:
    """Execute a subscription for one event, and return the result."""
    return await _execute_pass(prepared, QueryContext(deps, identity, state), root=event)


async def _execute_pass(prepared: PreparedRequest, context: QueryContext, *, root: Any = None) -> ExecutionResult:
    run = partial(
        execute_sync,
        schema(),
        prepared.document,
        root,
        context,
        variable_values=prepared.request.variables or {},
        operation_name=prepared.request.operationName,
    )
    if prepared.cost <= INLINE_COST:
        # Queries are read-only, so one that turns out to be large can be restarted in a thread.
        with suppress(limits.Stopped):
            return run(middleware=[limits.ResponseSizeLimiter(max_bytes=INLINE_BYTES, max_values=INLINE_VALUES)])
    try:
        return await trio.to_thread.run_sync(partial(run, middleware=[limits.ResponseSizeLimiter()]))
    except limits.Stopped as stopped:
        return ExecutionResult(None, [AnswerTooLarge(str(stopped))])


async def _fetch_container_metrics(context: QueryContext, deps: Deps) -> None:
    """Fetch the requested metrics of at most `MAX_STATS` tasks. Metrics that do not arrive in time are None."""
    limiter = trio.CapacityLimiter(MAX_CONCURRENT_STATS)

    async def fetch(task_id: str) -> None:
        async with limiter:
            try:
                context.stats[task_id] = await deps.containers.stats(context.state.tasks[task_id])
            except GatewayError:
                return

    with trio.move_on_after(STATS_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for task_id in list(context.wanted_stats)[:MAX_STATS]:
                if context.state.tasks[task_id].node_id is not None:
                    nursery.start_soon(fetch, task_id)
    for task_id in context.wanted_stats:
        context.stats.setdefault(task_id, None)


async def _fetch_events(context: QueryContext, deps: Deps) -> None:
    for query in context.wanted_events:
        try:
            context.events[query] = await list_stored_events(
                deps.replica,
                EventFilter.from_query_parameters(
                    context.state,
                    context.identity.get_allowed_namespaces(VIEW_EVENTS),
                    query.types,
                    query.resources,
                    context.identity.get_allowed_namespaces(READ_LOGS),
                ),
                since=query.since,
                limit=query.limit,
            )
        except InvalidRequest as error:
            context.events[query] = error


async def _fetch_images(context: QueryContext, deps: Deps) -> None:
    for node_id in context.wanted_images:
        try:
            context.images[node_id] = await list_node_images(context.state, deps.nodes, node_id)
        except (GatewayError, InvalidRequest) as error:
            context.images[node_id] = to_api_error(error)
