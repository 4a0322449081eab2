"""Batch requests: several API operations in one request, run either independently in order or atomically.

An atomic batch runs each handler until it proposes its command, commits all commands as one Raft log entry, and then
resumes each handler with its outcome. Before it proposes, a handler sees a preview of the state after the preceding
commands, which is the state that its own command will be applied to (consensus/apply/batch.py).
"""

import hashlib
import weakref
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec
import trio
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from api.dispatch.call import Call, Propose
from api.dispatch.dispatcher import (
    authorise_call,
    check_query_parameters,
    format_audit_target,
    make_idempotent_write,
    make_name_resolver,
    pop_namespace_parameter,
    run_handler,
)
from api.dispatch.idempotency import is_idempotent_write
from api.http.errors import ApiError, ErrorBody, InvalidRequest, NotFound, to_api_error, translate_refusal
from api.http.parameter import NAMESPACE
from api.http.query import Query
from api.http.responses import JSON, Response, encode
from api.resources.name_resolution import NameResolver
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.authorization.access import Access
from consensus.authorization.namespace_scope import EVERYWHERE, NOWHERE
from consensus.commands import AnyCommand, Batch
from consensus.encoding.expansion_limits import MAX_RESPONSE_BYTES
from consensus.log.entry import CommandId
from consensus.model.namespace import Reach
from consensus.model.ownership import AuthorRights
from consensus.model.request_origin import Origin
from consensus.outcomes import AnyOutcome, Batched, Refusal
from consensus.store.state import State

MAX_DEPTH = 4
"""The maximum nesting of batches. An operation may issue operations of its own, as a stack deploy does."""


class Operation(Struct, frozen=True, forbid_unknown_fields=True):
    """One API operation in a batch request.

    Attributes:
        path: the path relative to ``/api``. It may include a query string.
    """

    method: str
    path: str
    body: Any = None


class DeployMetadataWrite(Operation, frozen=True):
    """An internal operation with which a deploy stores its own files, variables or revision. Clients cannot send it.

    Attributes:
        author_rights: when an earlier version is stored again, the permissions that its author had. Defaults to the
            request's permissions.
        permission: overrides the route's permission, for a value that the client can neither choose nor read.
    """

    author_rights: AuthorRights | None = None
    permission: str = ""


class CertificateUpload(Operation, frozen=True):
    """An internal operation with which a deploy or a restore creates a certificate. See `Certificate.release`."""

    release: str | None = None


class Result(Struct, frozen=True, kw_only=True):
    """The result of one operation in a batch: its `data`, or an `error`."""

    success: bool
    status: int
    data: Any = UNSET
    error: ErrorBody | UnsetType = UNSET


def make_failed_result(error: ApiError) -> Result:
    return Result(
        success=False, status=error.status, error=ErrorBody(error.code, error.message, tuple(error.next_steps))
    )


async def run(batch: Call, operations: Sequence[Operation]) -> list[Result]:
    """Run the operations in order. A failed operation does not stop the following ones.

    Once the results exceed the response size limit, the remaining operations fail without being run.
    """
    results: list[Result] = []
    size = 0
    for number, operation in enumerate(operations):
        # Yield explicitly: reads never wait, so a hundred of them would otherwise block the event loop.
        await trio.lowlevel.checkpoint()
        try:
            if size > MAX_RESPONSE_BYTES:
                raise InvalidRequest(f"not run: the earlier results exceed the limit of {MAX_RESPONSE_BYTES >> 20} MiB")
            results.append(await _run_operation(*_make_operation_call(batch, operation, number)))
            size += len(encode(results[-1]))
        except Exception as error:
            results.append(make_failed_result(to_api_error(error)))
    if batch.attempt is not None:
        has_writes = any(operation.method.upper() != "GET" for operation in operations)
        batch.attempt.is_final = has_writes and all(result.status < 500 for result in results)
    return results


async def _run_operation(call: Call, names: NameResolver | None) -> Result:
    if names is None:
        return await _run_handler_to_result(call)
    if not is_idempotent_write(call.route, call.headers, call.state):
        authorise_call(call, names, call.path)
        return await _run_handler_to_result(call)
    # Each operation has its own idempotency key, so that retrying an interrupted batch resumes it.
    response = await make_idempotent_write(call, names, partial(run_handler, call)).respond()
    return Result(success=True, status=response.status, data=msgspec.json.decode(response.body)["data"])


async def run_atomically(
    batch: Call,
    operations: Sequence[Operation],
    *,
    titles: Sequence[str] = (),
    first: Sequence[AnyCommand] = (),
    last: Sequence[AnyCommand] = (),
) -> list[Result]:
    """Run all operations as one atomic change.

    Error messages call the operations by their `titles`, which default to ``operation 0`` and so on.

    `first` and `last` are commands of the request itself, applied before and after the operations. The titles of `last`
    follow those of the operations. The handler must authorise these commands itself, because they are not limited to
    the namespaces of the route's permission.

    Raises:
        ApiError: an operation failed, and nothing was changed.
    """
    titles = titles or [f"operation {number}" for number in range(len(operations))]
    async with trio.open_nursery() as nursery:
        with nullcontext() if batch.decision is None else batch.decision.use_batch_base(batch.state):
            prepared = await _run_handlers_until_proposal(batch, operations, titles, first, nursery)
        target = ", ".join(f"{operation.method} {operation.path}" for operation in operations)
        parts = _pair_commands_with_permissions(first, prepared)
        if last:
            parts += [(None, command) for command in last]
            target = f"{batch.target}, with {target}" if target else batch.target
        outcome = await batch.propose_admitted_batch(parts, target=target)
        if isinstance(outcome, Refusal):
            raise _convert_refusal_to_api_error(outcome, titles, first, prepared)
        if not isinstance(outcome, Batched):
            raise TypeError(f"expected Batched as the outcome of a batch, got {type(outcome).__name__}")
        outcomes = iter(outcome.outcomes[len(first) :])
        for one in prepared:
            own = [next(outcomes) for _ in one.list_commands()]
            one.resume(Batched(outcomes=own) if isinstance(one.command, Batch) else own[0])
    return [one.result for one in prepared]


async def dry_run_atomically(
    batch: Call,
    operations: Sequence[Operation],
    titles: Sequence[str],
    *,
    applied: bool,
    first: Sequence[AnyCommand] = (),
) -> None:
    """Dry-run an atomic batch: raise the `ApiError` that `run_atomically` would raise, but change nothing.

    If `applied` is set, also check whether the state machine would reject the commands. Otherwise only the handlers'
    checks run.
    """
    async with trio.open_nursery() as nursery:
        prepared = await _run_handlers_until_proposal(batch, operations, titles, first, nursery)
        nursery.cancel_scope.cancel()
    if applied and (refusal := await batch.predict_refusal(_pair_commands_with_permissions(first, prepared))):
        raise _convert_refusal_to_api_error(refusal, titles, first, prepared)


def _pair_commands_with_permissions(
    first: Sequence[AnyCommand], prepared: Sequence[_SuspendedBatchOperation]
) -> list[tuple[Reach | None, AnyCommand]]:
    own = ((one.permission_scope, command) for one in prepared for command in one.list_commands())
    return [*((None, command) for command in first), *own]


def _convert_refusal_to_api_error(
    refusal: Refusal, titles: Sequence[str], first: Sequence[AnyCommand], prepared: Sequence[_SuspendedBatchOperation]
) -> ApiError:
    error, number = translate_refusal(refusal), (refusal.operation or 0) - len(first)
    by_command = [*(one.title for one in prepared for _ in one.list_commands()), *titles[len(prepared) :]]
    return error if number < 0 else _make_batch_error(error, by_command[number])


async def _run_handlers_until_proposal(
    batch: Call,
    operations: Sequence[Operation],
    titles: Sequence[str],
    first: Sequence[AnyCommand],
    nursery: trio.Nursery,
) -> list[_SuspendedBatchOperation]:
    """Run each operation's handler in `nursery` until it proposes its command. Raises `ApiError`."""
    prepared, after = [], batch.state
    for number, command in enumerate(first, len(operations)):
        after = _preview_state_after_command(after, command, number, batch.now_s)
    for number, operation in enumerate(operations):
        one = _SuspendedBatchOperation(batch, operation, number, after, titles[number])
        prepared.append(one)
        nursery.start_soon(one.run)
        await one.stopped.wait()
        after = _preview_state_after_command(after, one.require_command(), number, batch.now_s)
    return prepared


def _make_batch_error(error: ApiError, title: str) -> ApiError:
    # The message of an error with next steps ends with a command.
    ending = "" if error.next_steps else "; nothing was done"
    wrapped = type(error).from_message(f"{title}: {error.message}{ending}", error.headers)
    wrapped.next_steps = error.next_steps
    return wrapped


def _preview_state_after_command(state: State, command: AnyCommand, number: int, now_s: float) -> State:
    """Return a preview of `state` after `command`, which is at position `number` in a batch.

    If the command is rejected, return `state` unchanged; the whole batch will then be rejected.
    """
    draft = Draft(state, index=0, time_s=now_s, command_id=CommandId("batch", number))
    return state if isinstance(apply_command(draft, command), Refusal) else draft.state


class _SuspendedBatchOperation:
    """One operation of an atomic batch, whose handler is suspended when it proposes its command.

    `after` is the state after the preceding operations. The operation may refer to objects that exist only there.
    """

    def __init__(self, batch: Call, operation: Operation, number: int, after: State, title: str) -> None:
        self.command: AnyCommand | None = None
        self.stopped = trio.Event()
        self.title = title
        self._outcome: AnyOutcome | None = None
        self._resumed = trio.Event()
        self._result: Result | None = None
        self._error: ApiError | None = None
        try:
            # A reference cycle would keep the call, and the state in it, until a garbage collection.
            propose = partial(_SuspendedBatchOperation._capture_command_and_suspend, weakref.proxy(self))
            self.call, names = _make_operation_call(batch, operation, number, propose=propose, after=after)
            self.call.attempt, self.call.decision, route = batch.attempt, batch.decision, self.call.route
            if names is not None:
                authorise_call(self.call, names, self.call.path)
            if route.reads or not route.replicated:
                raise InvalidRequest(f"{route.name} cannot be part of an atomic batch")
        except ApiError as error:
            raise _make_batch_error(error, title) from None

    @property
    def permission_scope(self) -> Reach | None:
        return self.call.stored_permission_scope

    @property
    def result(self) -> Result:
        if self._result is None:
            return make_failed_result(self._error or InvalidRequest("no answer"))
        return self._result

    async def run(self) -> None:
        try:
            self._result = await _run_handler_to_result(self.call)
        except Exception as error:
            self._error = to_api_error(error)
        finally:
            self.stopped.set()

    async def _capture_command_and_suspend(self, command: AnyCommand, origin: Origin) -> AnyOutcome:
        self.command = command
        self.stopped.set()
        await self._resumed.wait()
        if self._outcome is None:
            raise RuntimeError("resumed without an outcome")
        return self._outcome

    def require_command(self) -> AnyCommand:
        """Return the command that the handler proposed. Raises ApiError if the handler ended without proposing one."""
        if self._error is not None:
            raise _make_batch_error(self._error, self.title)
        if self.command is None:
            raise _make_batch_error(InvalidRequest("the operation changes nothing"), self.title)
        return self.command

    def list_commands(self) -> Sequence[AnyCommand]:
        """Return the command, or its subcommands if it is itself a batch, because batch commands cannot be nested."""
        command = self.require_command()
        return command.commands if isinstance(command, Batch) else [command]

    def resume(self, outcome: AnyOutcome) -> None:
        self._outcome = outcome
        self._resumed.set()


def _make_operation_call(
    batch: Call, operation: Operation, number: int, *, propose: Propose | None = None, after: State | None = None
) -> tuple[Call, NameResolver | None]:
    """Build the `Call` for an operation, and the names for `authorise_call` (None for a public route).

    Raises `ApiError` if the operation is invalid.
    """
    if batch.depth >= MAX_DEPTH:
        raise InvalidRequest(f"expected operations that are nested {MAX_DEPTH} levels deep at most")
    parts = urlsplit(operation.path)
    match = batch.services.table.find(operation.method.upper(), parts.path)
    if match is None:
        raise NotFound(f"there is no {operation.method[:10]} {parts.path[:200]}; paths are relative to /api")
    route, path = match
    if isinstance(operation, DeployMetadataWrite) and operation.permission:
        route = replace(route, permission=operation.permission)
    if not route.batchable or route.media_type != JSON:
        raise InvalidRequest(f"{route.name} cannot be part of a batch")
    query = Query(parse_qsl(parts.query, keep_blank_values=True))
    namespace = pop_namespace_parameter(route, query)
    target = format_audit_target(parts.path, namespace)
    variables: Mapping[str, str] = {name: unquote(value) for name, value in path.items()}
    names = None
    if route.access is not Access.PUBLIC:
        names = make_name_resolver(route, batch.identity, namespace or query.text(NAMESPACE.name), batch.now_s, after)
    body = b"" if operation.body is None else encode(operation.body)

    async def read_body() -> bytes:
        return body

    headers = {"content-type": JSON}
    key = batch.idempotency_key
    if key is not None:
        headers["idempotency-key"] = hashlib.blake2b(f"{number}/{key}".encode(), digest_size=16).hexdigest()
    call = Call(
        services=batch.services,
        route=route,
        path=variables,
        target=target,
        address=batch.address,
        query=check_query_parameters(route, query),
        headers=headers,
        identity=batch.identity,
        names=names,
        reach=EVERYWHERE if names is None else NOWHERE,
        still_allowed=batch.still_allowed,
        read_body=read_body,
        propose=propose,
        state_before=after,
    )
    call.depth, call.warnings, call.is_recovery = batch.depth + 1, batch.warnings, batch.is_recovery
    call.usable_secrets, call.revocations = batch.usable_secrets, batch.revocations
    call.allows_old_copies = batch.allows_old_copies
    if isinstance(operation, DeployMetadataWrite):
        call.writes_record, call.record_rights = True, operation.author_rights
    if isinstance(operation, CertificateUpload):
        call.release = operation.release
    return call, names


async def _run_handler_to_result(call: Call) -> Result:
    answer = await run_handler(call)
    if not isinstance(answer, Response):
        raise InvalidRequest(f"{call.route.name} returns a stream, which cannot be part of a batch")
    return Result(success=True, status=answer.status, data=answer.data)
