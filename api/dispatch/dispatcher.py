"""The API request pipeline: rate limits, authentication, authorisation, parameters, handler and response."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Protocol
from urllib.parse import quote

import trio
from msgspec import Struct, to_builtins
from msgspec.structs import replace

from api.admission.pipeline_run_limits import authorise_pipeline_run_request
from api.auth.authenticator import parse_bearer
from api.auth.identity import Identity
from api.auth.rate_limits import EXEMPT_USER_AGENT, Use, make_limit_headers, pick_tighter_budget, raise_if_rate_limited
from api.auth.revocable_streams import RevocableBody, RevocableChunks
from api.dispatch.call import Call, SharedApiServices
from api.dispatch.conflict_retry import run_with_conflict_retry
from api.dispatch.idempotency import REPLAYED, IdempotentWrite, is_idempotent_write
from api.dispatch.ignored_body import reject_contradicting_body
from api.dispatch.leader_term_guard import LeaderTermGuard
from api.dispatch.leaderless import LEADERLESS_ROUTES, works_without_leader
from api.dispatch.revocation_report import warn_of_unconfirmed_nodes
from api.http import api_version, compression
from api.http.errors import Conflict, InvalidRequest, NotFound, PermissionDenied
from api.http.longpoll import LongPoll
from api.http.parameter import NAMESPACE
from api.http.query import COMMON_GET_PARAMETERS, Query
from api.http.request import Request
from api.http.responses import RawResponse, Reply, Response, StreamedResponse, encode_response, make_reply
from api.http.sliding_window import RateLimitBudget
from api.http.streamed_bodies import StreamedByteBody
from api.resources import etags, listing
from api.resources.destructive_routes import is_destructive
from api.resources.name_resolution import NameResolver
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.encoding.expansion_limits import limit_request_expansion
from consensus.log.errors import OutcomeUnknown, Unavailable
from consensus.model.namespace import NAME_PATTERN
from consensus.store.state import State
from consensus.store.tables import TABLES, find_namespace
from runtime.preloading import preload

INDEX = "X-Hivemind-Index"
IMPLIED_NAMESPACE = "X-Hivemind-Namespace"
BARRIER_PAUSE_S = 0.1


class _AccessChanged(Exception):
    """A request's credentials or permissions changed while it was waiting."""


class Caller:
    """The client of a request: its IP address, its time of arrival and, once counted, its remaining rate limit."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.budget: RateLimitBudget | None = None
        self.address_cost = 0
        self.arrived_s = trio.current_time()


class Dispatcher(Struct, frozen=True):
    """Runs each API request through the pipeline."""

    services: SharedApiServices

    def charge_address_rate_limit(self, caller: Caller, use: Use, *, cost: int = 1) -> None:
        """Count a request against the address's rate limit, before any other check. Raises RateLimited."""
        caller.budget = self.services.limits.charge_address(caller.address, use, self.services.deps.now_s(), cost=cost)
        raise_if_rate_limited(caller.budget, use, "address")
        caller.address_cost = cost

    def switch_to_own_client_rate_limit(self, caller: Caller, use: Use) -> None:
        """Move an authenticated request from one of Hivemind's own clients to the larger per-address rate limit.

        Raises `RateLimited`.
        """
        cost, caller.address_cost = caller.address_cost, 0
        now_s = self.services.deps.now_s()
        caller.budget = self.services.limits.move_to_client_budget(caller.address, use, now_s, cost=cost)
        raise_if_rate_limited(caller.budget, use, "address")

    def require_usable_state(self) -> None:
        """Raise `Unavailable` while this node's state must not be used to serve requests."""
        reason = self.services.deps.cluster.unfit
        if reason is not None:
            raise Unavailable(reason)

    def charge_user_rate_limit(self, caller: Caller, identity: Identity, use: Use, *, cost: int = 1) -> None:
        """Count a request against the rate limit of its user or API key. Raises RateLimited."""
        budget = self.services.limits.charge_identity(identity, use, self.services.deps.now_s(), cost=cost)
        caller.budget = pick_tighter_budget(caller.budget, budget)
        raise_if_rate_limited(budget, use, "user or API key")

    async def dispatch(
        self, request: Request, caller: Caller, route: Route[Call], path: Mapping[str, str], *, free: bool = False
    ) -> Reply:
        """Run a request through the whole pipeline, and return the reply.

        If `free` is set, the request does not count against its user's rate limit.
        """
        if not route.reads:
            if (
                term := LeaderTermGuard.create_if_applicable(self.services.deps, self.services.catch_up, route)
            ) is not None:
                try:
                    with self._annotate_quorum_loss_errors():
                        return await self._dispatch_once(request, caller, route, path, free=free, own_term=term)
                except Exception:
                    # Any error may be due to stale state. Then the request starts again below.
                    if await term.is_result_valid():
                        raise
            await self._confirm_state_before_write(request, route, caller.address)
        elif not route.probe:
            await self.services.catch_up.catch_up_before_read()
        while True:
            with suppress(_AccessChanged), self._annotate_stale_not_found(), self._annotate_quorum_loss_errors():
                return await self._dispatch_once(request, caller, route, path, free=free)

    async def _confirm_state_before_write(self, request: Request, route: Route[Call], address: str) -> None:
        """Confirm that the local state is current before a write uses it, even to authenticate.

        Raises `Unavailable`.
        """
        if route.name in LEADERLESS_ROUTES:
            await self.services.catch_up.catch_up_best_effort()
            return
        with self._annotate_quorum_loss_errors():
            self.require_usable_state()
            # A request without credentials gets 401 in any state.
            if route.access is Access.PUBLIC or request.headers.get("authorization"):
                await self.services.catch_up.catch_up_before_write(
                    partial(works_without_leader, self.services, route, request, address)
                )

    @contextmanager
    def _annotate_stale_not_found(self) -> Iterator[None]:
        """Add a note to the message of a `NotFound` raised in the block if the local state may be stale."""
        try:
            yield
        except NotFound as error:
            if not self.services.catch_up.is_stale:
                raise
            raise NotFound(f"{error.message} (unconfirmed: this node's state may be stale)") from error

    @contextmanager
    def _annotate_quorum_loss_errors(self) -> Iterator[None]:
        """If an error in the block is due to a lost quorum, add the missing voters and advice to its message."""
        try:
            yield
        except (Unavailable, OutcomeUnknown) as error:
            if cause := self.services.deps.cluster.explain_quorum_loss():
                error.args = (f"{error}; {cause}",)
            raise

    async def _dispatch_once(
        self,
        request: Request,
        caller: Caller,
        route: Route[Call],
        path: Mapping[str, str],
        *,
        free: bool,
        own_term: LeaderTermGuard | None = None,
    ) -> Reply:
        address = caller.address
        api_version.check_requested_version(request.headers.get("accept"))
        query = request.parse_query()
        namespace = pop_namespace_parameter(route, query)
        target = format_audit_target(request.path.removeprefix("/api"), namespace)
        identity, names, reach, still_allowed = None, None, EVERYWHERE, lambda: True
        pieces: AsyncIterator[bytes] | None = None
        has_key = is_idempotent_write(route, request.headers, self.services.deps.replica.state)
        if route.access is not Access.PUBLIC:
            self.require_usable_state()
            authorization = request.headers.get("authorization")
            identity = await self.services.authenticator.identify(authorization, address)
            authorise_pipeline_run_request(identity, route.name)
            if route.counted:
                is_watching = route.reads and request.headers.get("user-agent") == EXEMPT_USER_AGENT
                if is_watching:
                    self.switch_to_own_client_rate_limit(caller, "reads")
                cost = 0 if route.probe or free or is_watching else 1
                self.charge_user_rate_limit(caller, identity, "reads" if route.reads else "writes", cost=cost)
            names = make_name_resolver(
                route, identity, namespace or query.text(NAMESPACE.name), self.services.deps.now_s()
            )
            still_allowed = self.services.authenticator.watch(
                identity, parse_bearer(authorization), route.required_permission
            )
            if not has_key:
                path, reach = await self._authorise_with_catch_up(
                    names, route, still_allowed, path=path, target=target, address=address
                )
            if route.upload:
                pieces = RevocableChunks(request.body, identity, self.services.deps.replica)
        call = Call(
            services=self.services,
            route=route,
            path=path,
            target=target,
            address=address,
            query=check_query_parameters(route, query),
            headers=request.headers,
            identity=identity,
            names=names,
            reach=reach,
            still_allowed=still_allowed,
            read_body=partial(
                request.body.read_all, route.body_limit_bytes or self.services.deps.settings.body_limit_bytes
            ),
            is_head=request.method == "HEAD",
            pieces=pieces,
        )
        call.own_term = own_term
        if has_key and names is not None:
            write = make_idempotent_write(call, names, partial(self._run_write, call))
            reply = await render_reply(await write.respond(), call)
            if write.is_replayed:
                reply.headers[REPLAYED] = "true"
            return reply
        state = self.services.deps.replica.state
        try:
            return await self._respond(call, caller.arrived_s)
        except Conflict, InvalidRequest, NotFound:
            # Retry on a newer state, since the query may also name rows, and a row's children, such as a job's runs,
            # may be newer than the row.
            if not route.reads or identity is None or _is_row_missing(state, route.place, path):
                raise
            if await self.services.catch_up.fetch_newer_state(state) is None:
                raise
        return await self._respond(call, caller.arrived_s)

    async def _authorise_with_catch_up(
        self,
        names: NameResolver,
        route: Route[Call],
        still_allowed: Callable[[], bool],
        *,
        path: Mapping[str, str],
        target: str,
        address: str,
    ) -> tuple[Mapping[str, str], NamespaceScope]:
        """Resolve the path's names and check the client's permission.

        Before rejecting a read, catch up with the leader and check again.

        Raises `_AccessChanged` if the client's permissions are different after catching up.
        """
        if route.reads:
            state = self.services.deps.replica.state
            with suppress(InvalidRequest, NotFound, PermissionDenied):
                visible = self.services.filter_state(state, names.identity, route.required_permission)
                keys, reach = _authorise_without_audit(visible, names, route, path)
                if not _is_row_missing(visible, route.place, keys):
                    return keys, reach
            if await self.services.catch_up.fetch_newer_state(state) is not None and not still_allowed():
                raise _AccessChanged
        return authorise(self.services, names, route, path=path, target=target, address=address)

    async def _respond(self, call: Call, arrived_s: float) -> Reply:
        if not call.route.reads:
            return await render_reply(await self._run_write(call), call)
        if call.query.boolean("consistent"):
            await self._wait_for_read_barrier()
        poll = LongPoll(call.query, call.deps.replica, self.services.closing, call.deps.cluster, arrived_s)
        await poll.wait_for_index()
        while True:
            if poll.is_requested and not call.still_allowed():
                raise _AccessChanged
            reply = await render_reply(await self._run_read(call), call)
            if reply.status != 304 or not await poll.wait_for_change():
                # With a later index, a client that waits for the next one would miss a change.
                reply.headers[INDEX] = str(poll.index)
                return reply

    async def _run_write(self, call: Call) -> Response | RawResponse | StreamedResponse:
        call.check_if_match_header()
        # No limit without a body: such a request uses only input that was already accepted, and deletions must always
        # work.
        budget = nullcontext() if call.route.body is None else limit_request_expansion()
        with (
            budget,
            self.services.deps.tracer.open_request_span(call.route.name, call.headers.get("traceparent")) as call.span,
        ):
            response = await run_handler(call)
        if call.revocations:
            may_see_nodes = call.read_context.may_read_nodes
            call.warnings += await warn_of_unconfirmed_nodes(
                call.deps.replica, call.deps.nodes, may_see_nodes=may_see_nodes
            )
        return _add_warnings(response, call.warnings)

    async def _run_read(self, call: Call) -> Response | RawResponse | StreamedResponse:
        """Run the handler of a read, and return its result.

        If the result depends only on the cluster state (`Route.of_state`), it is cached for that state.
        """
        if not call.route.of_state:
            response = await run_handler(call)
            return response if call.route.listing is None else _add_warnings(response, call.warnings)
        answers, state = self.services.answers, call.deps.cluster.add_uncommitted_observations(call.state)
        key = (
            call.target,
            call.reach,
            call.identity.get_allowed_namespaces(VIEW_ENV),
            *call.path.values(),
            *call.query.values.items(),
        )
        known = answers.find(key, state)
        if known is None:
            made = await run_handler(call)
            if not isinstance(made, Response):
                return made
            raw = encode_response(made)
            known = answers.store(key, state, replace(raw, digest=etags.digest_body(raw.body)))
        return known

    async def _wait_for_read_barrier(self) -> None:
        """Wait until the local state is current.

        Raises `Unavailable` if no leader confirms it within `leader_wait_s`.
        """
        deps = self.services.deps
        deadline_s = trio.current_time() + deps.settings.leader_wait_s
        while True:
            try:
                await deps.cluster.read_barrier()
                return
            except Unavailable:
                if trio.current_time() + BARRIER_PAUSE_S > deadline_s:
                    raise
            await trio.sleep(BARRIER_PAUSE_S)

    def make_common_reply_headers(self, caller: Caller | None) -> dict[str, str]:
        """Return the headers of every reply: the leader, this node's log index, and the remaining rate limit."""
        deps = self.services.deps
        cluster = deps.cluster
        common = {"X-Hivemind-Leader": cluster.leader_id or "", INDEX: str(deps.replica.api_index)}
        if self.services.catch_up.is_stale:
            common["X-Hivemind-Stale"] = "true"
        contact_s = cluster.last_leader_contact_s
        if contact_s is not None:
            common["X-Hivemind-Last-Contact-Ms"] = str(round(contact_s * 1000))
        if caller is not None and caller.budget is not None:
            common |= make_limit_headers(caller.budget, deps.now_s())
        return common


class _AuthorisableRoute(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def path(self) -> str: ...
    @property
    def required_permission(self) -> RequiredPermission: ...
    @property
    def place(self) -> RouteTargetRow | None: ...
    @property
    def sifted(self) -> bool: ...


def _add_warnings(
    answer: Response | RawResponse | StreamedResponse, warnings: Sequence[str]
) -> Response | RawResponse | StreamedResponse:
    if not warnings or not isinstance(answer, Response) or not isinstance(data := to_builtins(answer.data), dict):
        return answer
    return replace(answer, data={**data, "warnings": list(dict.fromkeys([*data.get("warnings", ()), *warnings]))})


def pop_namespace_parameter(route: Route[Call], query: Query) -> str | None:
    """Remove and return the `namespace` query parameter, which scopes the names in the request.

    Return None for routes that do not take one, such as lists, where the parameter stays in `query` as a filter. Raises
    `InvalidRequest`.
    """
    namespace = query.pop(NAMESPACE.name) if route.takes_namespace_parameter else None
    # Writes that read the parameter themselves create something in that namespace.
    given = namespace if route.takes_namespace_parameter or route.reads else query.text(NAMESPACE.name) or None
    if given is not None and not re.fullmatch(NAME_PATTERN, given):
        raise InvalidRequest(f"parameter {NAMESPACE.name!r}: expected a name, got {given[:70]!r}")
    return namespace


def make_name_resolver(
    route: Route[Call], identity: Identity, namespace: str | None, now_s: float, after: State | None = None
) -> NameResolver:
    """Return the resolver for the names in a request to `route`."""
    return NameResolver(identity, route.required_permission, namespace, after, now_s if is_destructive(route) else None)


def format_audit_target(path: str, namespace: str | None) -> str:
    """Format a request's target for the audit log: its `path` relative to ``/api``, plus any namespace given."""
    return path if namespace is None else f"{path}?{NAMESPACE.name}={namespace}"


def _is_row_missing(state: State, place: RouteTargetRow | None, path: Mapping[str, str]) -> bool:
    return place is not None and path[place.variable] not in getattr(state, place.table)


def authorise(
    services: SharedApiServices,
    names: NameResolver,
    route: _AuthorisableRoute,
    *,
    path: Mapping[str, str],
    target: str,
    address: str,
) -> tuple[Mapping[str, str], NamespaceScope]:
    """Resolve the names in `path` to row keys, and check the client's permission.

    Returns the resolved path variables, and the namespaces in which the client may perform the operation.

    Raises:
        PermissionDenied: the client may not perform the operation at all, or may see the named row but not perform the
            operation in its namespace.
        InvalidRequest: a name in the path exists in several namespaces.
        NotFound: the client may not see the named row, or a row named by id is not in the namespace that the client
            gave.
    """
    with _audit_authorisation_failures(services, names, route, target=target, address=address):
        state = services.filter_state(services.deps.replica.state, names.identity, route.required_permission)
        return _authorise_without_audit(state, names, route, path)


def authorise_call(call: Call, names: NameResolver, path: Mapping[str, str]) -> None:
    """Check the client's permission against `call.committed_state`.

    Also set the call's resolved path and permitted namespaces. A refusal is written to the audit log.
    """
    with _audit_authorisation_failures(call.services, names, call.route, target=call.target, address=call.address):
        call.path, call.reach = _authorise_without_audit(call.committed_state, names, call.route, path)


def make_idempotent_write(
    call: Call, names: NameResolver, handle: Callable[[], Awaitable[Response | RawResponse | StreamedResponse]]
) -> IdempotentWrite:
    """Build the idempotent write for a call whose path is not resolved yet.

    Raises `PermissionDenied` if the user may not perform the operation in any namespace.
    """
    with _audit_authorisation_failures(call.services, names, call.route, target=call.target, address=call.address):
        call.identity.require_second_factor(call.route.name)
        call.identity.authorise(call.route.required_permission)
    return IdempotentWrite(call, partial(authorise_call, call, names, call.path), handle)


def _authorise_without_audit(
    state: State, names: NameResolver, route: _AuthorisableRoute, path: Mapping[str, str]
) -> tuple[Mapping[str, str], NamespaceScope]:
    """Resolve the names in `path` to row keys, and check the client's permission, without writing to the audit log."""
    place, identity = route.place, names.identity
    identity.require_second_factor(route.name)
    reach = identity.authorise(route.required_permission)
    keys = names.resolve_path_variables(state, route.path, path, place)
    if place is None:
        return keys, reach & NamespaceScope(frozenset({names.namespace})) if route.sifted and names.namespace else reach
    key = keys[place.variable]
    if key not in getattr(state, place.table):
        return keys, reach
    namespace = find_namespace(state, place.table, key)
    if not reach.everywhere:
        identity.authorise_in_namespace(route.required_permission, namespace)
    if names.namespace not in (None, namespace):
        raise NotFound(f"there is no {TABLES[place.table].kind} {key!r} in namespace {names.namespace!r}")
    return keys, reach


@contextmanager
def _audit_authorisation_failures(
    services: SharedApiServices, names: NameResolver, route: _AuthorisableRoute, *, target: str, address: str
) -> Iterator[None]:
    """Record in the audit log any authorisation failure raised in the block.

    Reads that find nothing are not recorded, because the log's growth must not reveal rows that the client may not see.
    """
    try:
        yield
    except (PermissionDenied, NotFound) as error:
        if isinstance(error, PermissionDenied) or route.required_permission.access is not Access.VIEW:
            services.journal.record_request(
                names.identity,
                address=address,
                action=route.name,
                target=target,
                # As in the records of commands.
                outcome="not_found" if isinstance(error, NotFound) else error.code,
                message=error.message,
            )
        raise


def check_query_parameters(route: Route[Call], query: Query) -> Query:
    """Return `query` unchanged. Raises `InvalidRequest` if it has parameters that `route` does not accept."""
    if route.listing is None:
        known = (*route.parameters, NAMESPACE) if route.takes_namespace_parameter else route.parameters
        known += (listing.FIELDS,) if route.supports_field_selection else ()
        query.reject_unknown_parameters((*known, *COMMON_GET_PARAMETERS) if route.reads else known)
    return query


async def run_handler(call: Call) -> Response | RawResponse | StreamedResponse:
    """Run the route's handler, and apply the `fields` parameter to a single-object result.

    Lists apply that parameter to their items themselves. If an unqualified name was found outside `default`, the result
    of a write or a list names that namespace. An object that is read has only the fields of its type.
    """
    route = call.route
    await preload(route.handler)
    await reject_contradicting_body(call)
    fields = listing.parse_selected_fields(call.query, route.answer) if route.supports_field_selection else None
    response = await run_with_conflict_retry(call)
    if not isinstance(response, Response):
        return response
    if fields is not None:
        return replace(response, data=listing.select_fields([response.data], fields, route.answer)[0])
    namespace = call.implied_namespace
    if namespace is None or route.supports_field_selection or getattr(response.data, "namespace", None):
        return response
    data = to_builtins(response.data)
    return replace(response, data={"namespace": namespace, **data}) if isinstance(data, dict) else response


async def render_reply(answer: Response | RawResponse | StreamedResponse, call: Call) -> Reply:
    """Convert a handler's result into an HTTP reply, with an ETag for reads and compression where worthwhile."""
    added: dict[str, str] = {} if call.implied_namespace is None else {IMPLIED_NAMESPACE: quote(call.implied_namespace)}
    if isinstance(answer, StreamedResponse):
        headers = added | {"Content-Type": answer.content_type, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        if answer.content_type == "application/octet-stream":
            # It may be a user's file, which must never run as a page of the dashboard's origin.
            headers |= {"X-Content-Type-Options": "nosniff", "Content-Disposition": "attachment"}
        stream = answer.body
        # Streams of events and logs watch the credentials themselves, because they tell the client why they end.
        if isinstance(stream, StreamedByteBody):
            stream = RevocableBody(stream, call.identity, call.deps.replica)
        return Reply(200, headers, b"" if call.is_head else stream)
    raw = encode_response(answer) if isinstance(answer, Response) else answer
    body, status = raw.body, raw.status
    if call.route.reads and status == 200:
        row = etags.digest_route_row(call.route, call.path, call.state)
        tag = etags.make_etag(raw.digest or etags.digest_body(body), row)
        if etags.matches_if_none_match(call.headers.get("if-none-match"), tag):
            return Reply(304, {"ETag": tag}, b"")
        added["ETag"] = tag
    if len(body) >= compression.MIN_BYTES:
        added["Vary"] = "Accept-Encoding"
        coding = compression.choose_content_coding(call.headers.get("accept-encoding"))
        if coding is not None:
            body = await compression.compress(body, coding)
            added["Content-Encoding"] = coding
            if "ETag" in added:
                added["ETag"] = "W/" + added["ETag"]
    return make_reply(status, body, raw.content_type, added)
