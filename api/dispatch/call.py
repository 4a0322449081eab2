"""Defines `Call`, the request object that API handlers receive."""

import copy
import hashlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, cast

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.admission import image_checks, risky_value_warnings
from api.admission.data_loss_guard import reject_data_losing_replacement
from api.admission.data_placement import check_volume_placement
from api.admission.host_access.admission import authorise_command_host_access
from api.admission.host_access.privileged_containers import RequestAuthor
from api.admission.old_copies import list_command_specs, reject_old_copies
from api.admission.pipeline_run_limits import admit_commit, authorise_run_network_policy, authorise_stack_variables
from api.admission.secret_references import check_secret_references
from api.auth.audit_journal import AuditJournal
from api.auth.authenticator import Authenticator
from api.auth.identity import Identity, StoredInputRestriction
from api.auth.rate_limits import RateLimits
from api.deps import Deps
from api.dispatch.audit_objects import list_audit_objects
from api.dispatch.background import BackgroundTasks
from api.dispatch.idempotent_attempt import IdempotentAttempt
from api.dispatch.leader_term_guard import LeaderTermGuard
from api.dispatch.optimistic_write import OptimisticWrite
from api.dispatch.response_store import ResponseStore
from api.dispatch.revocation_report import may_revoke_access
from api.events.frames import FrameCache
from api.http import body as bodies
from api.http.errors import InvalidRequest, NotFound, ResponseLost, UnsupportedMediaType, translate_refusal
from api.http.parameter import NAMESPACE
from api.http.query import Query
from api.http.responses import RawResponse, Response
from api.http.shutdown_signal import ShutdownSignal
from api.resources import etags
from api.resources import listing as lists
from api.resources.identity_cache import SourceIdentityCache
from api.resources.name_resolution import FilterNameResolver, NameResolver, get_read_permission
from api.resources.node_names import resolve_nodes_in_body, resolve_nodes_in_query
from api.resources.ordered_keys import OrderedKeys
from api.resources.ownership_filter import OwnershipFilter, may_have_retained_rows
from api.resources.resource_type import ReadContext
from api.resources.route import Route, RouteTable
from api.state_catch_up import StateCatchUp
from api.views.container import ContainerItem
from api.views.health_counts import HealthCounts
from consensus.apply.draft import Draft
from consensus.apply.request_checks import apply_entry, check_if_match
from consensus.authorization.access import RequiredPermission
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.commands import AnyCommand, Batch
from consensus.cooperative_steps import run_steps_to_completion
from consensus.log.entry import CommandId, Entry
from consensus.log.feature_levels import OWNERS, TRACES
from consensus.model.namespace import DEFAULT, split, strip_namespace
from consensus.model.namespace import Reach as OriginReach
from consensus.model.namespace_ownership import Provenance
from consensus.model.ownership import AuthorRights
from consensus.model.request_origin import Guard, Once, Origin, scope_idempotency_key
from consensus.model.task import Task
from consensus.outcomes import AnyOutcome, Refusal
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


class _NamespacedObject(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def namespace(self) -> str: ...


class _BodyNamespace(Struct, frozen=True):
    """The optional `namespace` field of a request body."""

    namespace: str | None = None


SLICE_S = 0.002
"""How long a list conversion may run before it yields to the event loop.

The limit is a time and not a row count, because one row may have thousands of ports.
"""
INLINE_BODY_BYTES = 64 * 1024
"""Larger bodies are validated in a worker thread, because they would block the event loop for too long."""
MAX_KEY_LENGTH = 255
KEYED_FINGERPRINTS = 3
"""The feature level from which all nodes use the same secret key for request fingerprints."""
MAX_TARGET_LENGTH = 500
MAX_OPERATIONS = 100
"""The maximum number of operations in a client's batch."""


class SharedApiServices(Struct, frozen=True):
    """The services and caches that all API requests share."""

    deps: Deps
    table: RouteTable[Call]
    authenticator: Authenticator
    closing: ShutdownSignal
    journal: AuditJournal
    responses: ResponseStore
    catch_up: StateCatchUp
    background: BackgroundTasks
    limits: RateLimits
    frames: FrameCache
    items: SourceIdentityCache[Task, ContainerItem]
    health: HealthCounts
    answers: SourceIdentityCache[State, RawResponse]
    filtered_states: SourceIdentityCache[State, State]
    orders: dict[str, OrderedKeys] = {}
    shared: dict[object, Any] = {}

    def filter_state(self, state: State, identity: Identity, need: RequiredPermission) -> State:
        """Return `state` as a request sees it, without the rows of its namespaces' earlier owners."""
        if not may_have_retained_rows(state) or not (owned := OwnershipFilter.for_request(identity, need)).namespaces:
            return state
        return self.filtered_states.get(owned, state, partial(owned.hide_retained_rows, state))

    def get_or_create_singleton[T](self, make: Callable[[Deps], T]) -> T:
        """Return this API's single instance of a class from a higher layer, creating it on first use."""
        if make not in self.shared:
            self.shared[make] = make(self.deps)
        return cast("T", self.shared[make])


Propose = Callable[[AnyCommand, Origin], Awaitable[AnyOutcome]]


class Call:
    """The argument of a route handler: an authorised request, plus the services that handlers need.

    Attributes:
        path: the path variables, with resource names replaced by the keys of their rows.
        target: the requested path relative to ``/api``, with the namespace that the client gave.
        address: the client's IP address.
        identity: the authenticated user. Not available on public routes.
        reach: the scope of the user's permission: the namespaces in which they may perform the operation.
        still_allowed: returns whether the credentials are still valid and grant as much as before. Long-running
            responses call it regularly.
        headers: the request headers, by lowercase name.
        image_warnings: warnings from security policies about the images in the proposed commands.
        span: identifies the request's trace span, or "" if the request is not traced.
        warnings: warnings from admission checks. They are added to the response, and shared by the operations of a
            batch.
        revocations: the committed commands that may have revoked access. Also shared by the operations of a batch.
        attempt: set while the request runs as an idempotent `IdempotentWrite`.
        decision: the rows that the handler's command depends on; set while `conflict_retry.run_with_conflict_retry`
            runs a handler that commits at most once.
        own_term: set if the leader started the request before confirming that its state is current.
        depth: the number of batches in which this operation is nested.
        is_recovery: whether the request only restores, after a failure, something that the cluster ran before. Its
            specs may then keep unresolved secret references.
        allows_old_copies: whether specs may mount the old copy of a project folder; see `allow_old_copies`.
        usable_secrets: the secrets, as (namespace, name), that the request's specs may mount without a permission on
            secrets.
        has_dump: whether the user has confirmed having a dump of a database that is protected from being stopped
            without one.
        release: the owner of a certificate that the operation creates; see `Certificate.release`.
        writes_record, record_rights: whether the operation is a deploy's internal write of its own files, variables or
            revision (`DeployMetadataWrite`), and that operation's `author_rights`.
    """

    def __init__(
        self,
        *,
        services: SharedApiServices,
        route: Route[Call],
        path: Mapping[str, str],
        target: str,
        address: str,
        query: Query,
        headers: Mapping[str, str],
        identity: Identity | None,
        names: NameResolver | None,
        reach: NamespaceScope,
        still_allowed: Callable[[], bool],
        read_body: Callable[[], Awaitable[bytes]],
        is_head: bool = False,
        propose: Propose | None = None,
        pieces: AsyncIterator[bytes] | None = None,
        state_before: State | None = None,
    ) -> None:
        self.is_head = is_head
        self.services = services
        self.deps = services.deps
        self.route = route
        self.path = path
        self.target = target
        self.address = address
        self.query = query if identity is None else resolve_nodes_in_query(self.deps.replica.state, identity, query)
        self.headers = headers
        self.reach = reach
        self.still_allowed = still_allowed
        self._identity = identity
        self._names = names
        self._read_body = read_body
        self._propose = propose
        self._pieces = pieces
        self._has_large_body = False
        self._state_before = state_before
        self._filtered: tuple[State, State] | None = None
        self._own_guard: Guard | None = None
        self.image_warnings: list[str] = []
        self.span = ""
        self.depth = 0
        self.attempt: IdempotentAttempt | None = None
        self.decision: OptimisticWrite | None = None
        self.own_term: LeaderTermGuard | None = None
        self._fingerprint = ""
        self.is_recovery = False
        self.allows_old_copies = False
        self.usable_secrets: frozenset[tuple[str, str]] = frozenset()
        self.has_dump = False
        self.writes_record = False
        self.release: str | None = ""
        self.record_rights: AuthorRights | None = None
        self.warnings: list[str] = []
        self.revocations: list[AnyCommand] = []

    @property
    def identity(self) -> Identity:
        if self._identity is None:
            raise RuntimeError(f"{self.route.name} is public, so it has no identity")
        return self._identity

    @property
    def upload_chunks(self) -> AsyncIterator[bytes]:
        """The body of an upload, as a stream of chunks."""
        if self._pieces is None:
            raise RuntimeError(f"{self.route.name} is not declared as an upload")
        return self._pieces

    @upload_chunks.setter
    def upload_chunks(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces

    @property
    def state(self) -> State:
        """This node's cluster state. In an atomic batch, a preview of the state after the preceding operations."""
        return self.committed_state if self._state_before is None else self.filter_state(self._state_before)

    @property
    def committed_state(self) -> State:
        """This node's committed state. After the request has committed, the state right after that commit.

        While a lost response is being rebuilt, this is the state at the time of the original request.
        """
        if self.decision is not None and self.decision.after is not None:
            return self.filter_state(self.decision.after)
        return self.filter_state((self.attempt.historical_state if self.attempt else None) or self.deps.replica.state)

    def filter_state(self, state: State) -> State:
        """Return `state` without the rows that the request's `ownership_filter` hides."""
        if self._identity is None or not may_have_retained_rows(state):
            return state
        if self._filtered is None or self._filtered[0] is not state:
            self._filtered = state, self.services.filter_state(state, self._identity, self.route.required_permission)
        return self._filtered[1]

    @property
    def ownership_filter(self) -> OwnershipFilter:
        """The check that hides the data of a namespace's earlier owners. `state` has passed it already."""
        return OwnershipFilter.for_request(self.identity, self.route.required_permission)

    def may_read(self, namespace: str, data: Provenance) -> bool:
        """Return whether data from a node or a backup passes the `ownership_filter`."""
        return self.ownership_filter.allows(self.state, namespace, data)

    @property
    def now_s(self) -> float:
        if self.attempt is not None and self.attempt.committed is not None:
            return self.attempt.committed.time_s
        return self.deps.now_s()

    async def decode_body[T](self, kind: type[T], *, answer: type[Struct] | None = None) -> T:
        """Decode and return the JSON body.

        Fields that exist only in the response type `answer` are ignored: see `api.http.body.decode`. Raises
        `InvalidRequest`, `UnsupportedMediaType` or `PayloadTooLarge`.
        """
        media_type = self.headers.get("content-type", "application/json").partition(";")[0].strip().lower()
        # `curl -d` sends JSON as x-www-form-urlencoded by default. A real form fails in the decoder.
        if media_type != "application/json" and not media_type.endswith(("+json", "/x-www-form-urlencoded")):
            raise UnsupportedMediaType(f"expected a body of type application/json, got {media_type[:80]!r}")
        data = await self._read_body()
        self._has_large_body = len(data) > INLINE_BODY_BYTES
        decode = partial(bodies.decode, data, kind, answer=answer)
        body = await trio.to_thread.run_sync(decode) if self._has_large_body else decode()
        # In a batch, prefix the object's name, because the field alone would not identify the object.
        name = getattr(body, "name", None) or next(iter(self.path.values()), "")
        self.warnings += (
            f"{name}: {each}" if self.depth and name else each
            for each in risky_value_warnings.list_risky_value_warnings(body)
        )
        return body if self._identity is None else resolve_nodes_in_body(self.state, self._identity, body)

    async def raise_for_body_problems(self, problems: Iterator[tuple[str, str]]) -> None:
        """Raise `InvalidRequest` if the lazy iterator `problems` yields any problem with the body.

        For a large body, it runs in a thread.
        """
        if self._has_large_body:
            await trio.to_thread.run_sync(raise_for_problems, problems)
        else:
            raise_for_problems(problems)

    async def with_resolved_namespace[N: _NamespacedObject](self, body: N) -> N:
        """Return `body`, the spec of a new object, with its `namespace` set and any prefix removed from its `name`.

        The namespace comes from the name (``shop/web``), the body or the query, in that order. If none gives one, it is
        the only namespace that the client may use, or else `default`. Raises `InvalidRequest` if the name and the body
        disagree.
        """
        prefix, name = split(body.name)
        in_body = bodies.decode(await self._read_body(), _BodyNamespace).namespace
        if prefix is not None and in_body not in (None, prefix):
            raise InvalidRequest(f"namespace: expected {prefix!r}, as in the name, got {in_body!r}")
        namespace = prefix or in_body or self.default_namespace
        return cast("N", replace(cast("Any", body), name=name, namespace=namespace))

    @property
    def default_namespace(self) -> str:
        """The default namespace for a new object whose name and body give none."""
        if self._names is not None and self._names.namespace is not None:
            return self._names.namespace
        allowed = self.reach.namespaces
        return next(iter(allowed)) if allowed is not None and len(allowed) == 1 else DEFAULT

    async def with_key_of_replaced_object[N: _NamespacedObject](self, body: N, variable: str, before: N | None) -> N:
        """Return `body`, the replacement for the object `before`, with its key and namespace set.

        The path's `variable` names the object. If neither the name nor the body gives a namespace, the object keeps its
        own. Raises `InvalidRequest` if the names in the path and the body differ.
        """
        key = self.path[variable]
        prefix, name = split(body.name)
        given = prefix or bodies.decode(await self._read_body(), _BodyNamespace).namespace
        if name != strip_namespace(key):
            raise InvalidRequest(f"name: expected {strip_namespace(key)!r}, as in the path, got {name!r}")
        # For a missing object, use the path's namespace, so that the error is about the object and not about the body's
        # namespace.
        namespace = (split(key)[0] if before is None else None) or given or (before or body).namespace
        return cast("N", replace(cast("Any", body), name=key, namespace=namespace))

    def resolve_name_to_row_key(self, table: str, name: str, *, is_destructive: bool = False) -> str:
        """Resolve a client-supplied `name` to a row key in `table`. Raises `InvalidRequest` or `NotFound`.

        `is_destructive` marks the request as destructive although its route is not.
        """
        if self._names is None:
            raise RuntimeError(f"{self.route.name} is public, so it cannot resolve names")
        names = replace(self._names, destroys_at_s=self.now_s) if is_destructive else self._names
        return names.key(self.committed_state, table, name)

    @property
    def implied_namespace(self) -> str | None:
        """The namespace in which the request's unqualified name was found, unless that is `default`."""
        return None if self._names is None else next(iter(self._names.implied_namespaces), None)

    async def read_raw_body(self) -> bytes:
        """Return the body exactly as it was sent, for verifying signatures."""
        return await self._read_body()

    async def has_body(self) -> bool:
        """Return whether the request has a body, for routes where it is optional."""
        return bool((await self._read_body()).strip())

    async def propose(self, command: AnyCommand, *, about: tuple[str, str] | None = None) -> AnyOutcome:
        """Propose `command`, and return its outcome once this node has applied it.

        `about` is the table and key of the row that If-Match refers to; it defaults to the route's subject. Raises an
        `ApiError` if the command is rejected, and may raise `consensus.log.errors.Unavailable` or `OutcomeUnknown`.
        """
        outcome = await self.propose_returning_refusal(command, about=about)
        if isinstance(outcome, Refusal):
            raise translate_refusal(outcome)
        return outcome

    async def propose_atomically(self, *commands: AnyCommand) -> None:
        """Propose commands that are applied atomically. Raises the same errors as `propose`."""
        for command in commands:
            self._run_admission_checks(command)
        outcome = await self.propose_admitted_batch(
            [(self.stored_permission_scope, command) for command in commands], target=self.target
        )
        if isinstance(outcome, Refusal):
            raise translate_refusal(outcome)

    async def confirm_state_current(self) -> None:
        """Confirm that the local state is current. Raises `Unavailable`.

        The handler of a `replicated` route (one whose change is a single Raft command) must call this before it has any
        side effect other than `propose`.
        """
        if self.own_term is not None:
            await self.own_term.require_valid_result()

    def require_row_unchanged(self, table: str, key: str) -> None:
        """Declare that the command depends on this row, or on its absence. Call this where the row is read.

        If the row changes before the commit, the command has no effect and the handler runs again.
        """
        if self.decision is None:
            return
        # Preconditions are checked before the first command of a batch. A dry run has no base state.
        state = self.decision.batch_base if self.is_in_atomic_batch_or_dry_run else self.state
        if state is not None:
            self.decision.add_row_precondition(state, table, key)

    def require_named_row_unchanged(self, table: str, namespace: str, name: str) -> None:
        """Declare that the command depends on the row with this namespace and name, or on its absence.

        The row may have no key yet. If it changes before the commit, the command has no effect and the handler runs
        again.
        """
        self.require_row_unchanged(
            table, find_or_make_row_key(make_namespace_lookup(self.state, table), namespace, name)
        )

    def copy_with_precondition(self, guard: Guard, *, is_first: bool = False) -> Call:
        """Return a copy of this request whose command is rejected unless `guard` holds.

        `is_first` says whether this is the request's first command, which is the only one that the Idempotency-Key
        applies to.
        """
        call = copy.copy(self)
        call._own_guard = guard
        if not is_first:
            call.headers = {name: text for name, text in self.headers.items() if name != "idempotency-key"}
        return call

    def copy_for_next_command(self) -> Call:
        """Return a copy of this request for an additional command, without the Idempotency-Key and If-Match headers."""
        call = copy.copy(self)
        call.headers = {
            name: text for name, text in self.headers.items() if name not in ("idempotency-key", "if-match")
        }
        return call

    async def propose_returning_refusal(
        self, command: AnyCommand, *, about: tuple[str, str] | None = None
    ) -> AnyOutcome:
        """Propose `command`, and return its outcome once this node has applied it.

        A rejection is returned as a `Refusal`, not raised.
        """
        self._run_admission_checks(command)
        return await self._propose_with_request_origin(
            command, about=about, target=self.target, reach=(self.stored_permission_scope,)
        )

    async def perform_dry_run(self, *commands: AnyCommand) -> None:
        """Dry-run `commands`: raise the `ApiError` that proposing them would raise, but change nothing."""
        for command in commands:
            self._run_admission_checks(command)
        if refusal := await self.predict_refusal([(self.stored_permission_scope, command) for command in commands]):
            raise translate_refusal(refusal)

    async def predict_refusal(self, parts: Sequence[tuple[OriginReach | None, AnyCommand]]) -> Refusal | None:
        """Apply the commands to a scratch copy of the state, and return the rejection, if any.

        The commands must have passed admission. Each is paired with the namespaces that it may affect.
        """
        command, reach = Batch(commands=[command for _, command in parts]), tuple(reach for reach, _ in parts)
        self.image_warnings += await image_checks.check_image_policies(self.deps, self.state, reach, command)
        origin = Origin(
            user_id=self.identity.user_id,
            address=self.address,
            action=self.route.name,
            reach=reach if any(reach) else (),
        )
        entry = Entry(id=CommandId("dry-run", 1), time_s=self.now_s, command=command, origin=origin)
        steps = apply_entry(Draft(self.state, index=0, time_s=entry.time_s, command_id=entry.id), entry)
        # In a thread, because hundreds of commands would block the event loop for too long.
        _, outcome = await trio.to_thread.run_sync(run_steps_to_completion, steps)
        return outcome if isinstance(outcome, Refusal) else None

    def _run_admission_checks(self, command: AnyCommand) -> None:
        authorise_command_host_access(self.state, self.author, command)
        check_volume_placement(self.state, command)
        self.warnings += risky_value_warnings.list_setting_warnings(command)
        authorise_run_network_policy(self.state, self.identity, command)
        admit_commit(self.state, self.author, command)
        authorise_stack_variables(self.state, self.author, command, self.now_s)
        if not self.has_dump:
            reject_data_losing_replacement(self.state, self.reach, command, self.now_s)
        if not self.is_recovery:
            self.warnings += check_secret_references(self.state, self.reach, command, self.deps.secret_values.open)
        for spec in () if self.is_recovery or self.allows_old_copies else list_command_specs(command):
            reject_old_copies(self.state, spec.namespace, [spec], self.may_read_volumes)

    @contextmanager
    def allow_old_copies(self, *, only_if: bool = True) -> Iterator[None]:
        """Skip the check of host paths, for a plan that has passed it, a rollback or an adoption."""
        before = self.allows_old_copies
        self.allows_old_copies = before or only_if
        try:
            yield
        finally:
            self.allows_old_copies = before

    def may_read_volumes(self, namespace: str) -> bool:
        return self.identity.get_allowed_namespaces(get_read_permission("volumes")).holds(namespace)

    async def propose_admitted_batch(
        self, parts: Sequence[tuple[OriginReach | None, AnyCommand]], *, target: str
    ) -> AnyOutcome:
        """Propose the commands of an atomic batch as one log entry.

        `propose_returning_refusal` has already run the admission checks for each command, against the state that
        precedes it. `target` is recorded in the audit log.
        """
        command = Batch(commands=[command for _, command in parts])
        reach = tuple(reach for reach, _ in parts)
        return await self._propose_with_request_origin(command, about=None, target=target, reach=reach)

    async def _propose_with_request_origin(
        self, command: AnyCommand, *, about: tuple[str, str] | None, target: str, reach: tuple[OriginReach | None, ...]
    ) -> AnyOutcome:
        origin = Origin(
            user_id=self.identity.user_id,
            address=self.address,
            action=self.route.name,
            target=target[:MAX_TARGET_LENGTH],
            once=await self._make_idempotency_record(),
            guard=self._make_if_match_precondition(about),
            reach=reach if any(reach) else (),
            trace=self.span if self.state.feature_level >= TRACES else "",
            objects=list_audit_objects(command) if self.state.feature_level >= OWNERS else (),
        )
        # The operations of an atomic batch are proposed together, and then wait together, too.
        may_wait = self._propose is None
        self.image_warnings += await image_checks.check_image_policies(
            self.deps, self.state, reach, command, may_wait=may_wait
        )
        with self.deps.tracer.open_child_span("commit", self.span):
            outcome = await (self._propose or self._propose_now)(command, self.identity.bind(origin, self.state))
        self._state_before = None
        if not isinstance(outcome, Refusal) and may_revoke_access(command):
            self.revocations.append(command)
        return outcome

    @property
    def author(self) -> RequestAuthor:
        return RequestAuthor(self.identity, self.reach, self.writes_record)

    def limit(self, limit: StoredInputRestriction) -> None:
        """Restrict the permissions of all further operations of this request."""
        if limit not in self.identity.input_limits:
            self._identity = replace(self.identity, input_limits=(*self.identity.input_limits, limit))

    @property
    def stored_permission_scope(self) -> OriginReach | None:
        """The permitted namespaces (`reach`) in the form stored in a log entry, or None if they are unlimited."""
        namespaces = self.reach.namespaces
        return None if namespaces is None else OriginReach(self.route.permission, tuple(sorted(namespaces)))

    async def _propose_now(self, command: AnyCommand, origin: Origin) -> AnyOutcome:
        if self.attempt is not None and self.attempt.committed is not None:
            if origin.once is None:
                raise ResponseLost("the request has further steps, which may not have been done")
            self.attempt.is_past_commit = True
            return self.attempt.committed.outcome
        timeout_s = self.deps.settings.propose_timeout_s
        if self.decision is not None:
            origin = self.decision.attach_preconditions(origin, self.state.feature_level)
        if self.own_term is not None:
            committed = await self.own_term.propose(command, origin)
        else:
            committed = await self.deps.proposer.propose(command, timeout_s=timeout_s, origin=origin)
        if self.decision is not None:
            self.decision.record_commit_result(committed)
        return committed.outcome

    @property
    def idempotency_key(self) -> str | None:
        """The Idempotency-Key header. Raises InvalidRequest if it is malformed."""
        key = self.headers.get("idempotency-key")
        if key is not None and not (0 < len(key) <= MAX_KEY_LENGTH and key.isascii() and key.isprintable()):
            raise InvalidRequest(f"header Idempotency-Key: expected 1 to {MAX_KEY_LENGTH} printable ASCII characters")
        return key

    @property
    def is_idempotent_retry(self) -> bool:
        """Whether the cluster has already accepted a request from this user with this Idempotency-Key."""
        key = self.idempotency_key
        return key is not None and scope_idempotency_key(self.identity.user_id, key) in self.state.once

    async def _make_idempotency_record(self) -> Once | None:
        key = self.idempotency_key
        if key is None:
            return None
        return Once(key, await self.compute_request_digest(), b"" if self.attempt is None else self.attempt.context)

    async def compute_request_digest(self) -> str:
        """Return a digest of the request's method, target and body. The body of an upload is excluded."""
        if self._fingerprint:
            return self._fingerprint
        body = b"" if self.route.upload else await self._read_body()
        request = f"{self.route.method} {self.target}\n".encode() + body
        # The fingerprint is stored. Without a secret in it, a password in the request could be guessed from it.
        secret = self.deps.fingerprint_key() if self.state.feature_level >= KEYED_FINGERPRINTS else b""
        self._fingerprint = hashlib.blake2b(request, digest_size=12, key=secret).hexdigest()
        return self._fingerprint

    def check_if_match_header(self) -> None:
        """Reject a write whose If-Match is outdated or cannot apply, before its handler has any effect.

        The state machine checks the condition again when it applies the command. Raises `ApiError`.
        """
        if "if-match" not in self.headers or self.route.name in etags.ROUTES_NAMING_ROW_IN_BODY:
            return
        guard = self._make_if_match_precondition(None)
        # The first attempt has changed the row itself.
        if not self.is_idempotent_retry and (refusal := check_if_match(self.state, guard)):
            raise translate_refusal(refusal)

    def _make_if_match_precondition(self, about: tuple[str, str] | None) -> Guard | None:
        if_match, subject = self.headers.get("if-match"), self.route.subject
        if if_match is None:
            return self._own_guard
        if about is None:
            if subject is None:
                raise etags.make_unconditional_error(self.route)
            about = (subject.table, self.path[subject.variable])
        return etags.parse_if_match_guard(if_match, *about)

    @property
    def is_in_atomic_batch_or_dry_run(self) -> bool:
        """Whether the request is an operation of an atomic batch, or of a dry run."""
        return self._propose is not None

    @property
    def is_rebuilding_response(self) -> bool:
        """Whether the request's command is already committed, and only its lost response is being rebuilt."""
        return self.attempt is not None and self.attempt.committed is not None

    def check_before_side_effect(self, what: str) -> bool:
        """Check preconditions before a handler causes a side effect outside the Raft log and then proposes its command.

        Return False if the command is already committed and only the response is being rebuilt, so that the side effect
        must be skipped. Raises `ApiError`.
        """
        if self._propose is not None:
            raise InvalidRequest(f"{what} cannot be part of an atomic batch")
        if self.is_rebuilding_response:
            return False
        if refusal := check_if_match(self.state, self._make_if_match_precondition(None)):
            raise translate_refusal(refusal)
        return True

    def require_row_named_in_path[T](self, rows: Mapping[str, T], variable: str, noun: str) -> T:
        """Return the row of `rows` that the path's `variable` names. Raises NotFound."""
        row = rows.get(self.path[variable])
        if row is None:
            raise NotFound(f"there is no {noun} {self.path[variable]!r}")
        return row

    @property
    def read_context(self) -> ReadContext:
        return ReadContext(self.deps, self.identity, self.committed_state)

    def require_permission_in_namespace(self, namespace: str) -> None:
        """Check the permission in `namespace` for an action that proposes no command. Raises `PermissionDenied`."""
        if not self.reach.holds(namespace):
            self.identity.authorise_in_namespace(self.route.required_permission, namespace)

    def note(self, message: str = "", *, outcome: str = "done") -> None:
        """Write an audit log record for an action that proposes no command."""
        self.services.journal.record_request(
            self.identity,
            address=self.address,
            action=self.route.name,
            target=self.target,
            outcome=outcome,
            message=message,
        )

    def _is_in_permitted_namespace(self, item: Any) -> bool:
        return self.reach.holds(item.namespace)

    @property
    def _listing(self) -> lists.ListEndpointSpec:
        if self.route.listing is None:
            raise RuntimeError(f"{self.route.name} is not declared as a list")
        return self.route.listing

    def parse_list_options(self) -> lists.ListRequest:
        """Parse the list options (filters, sorting and paging) from the query. Raises `InvalidRequest`."""
        # The route's own parameters are for its handler, and are no filters.
        query = self.query.omit(self.route.parameters)
        return lists.read(
            query, self._listing, FilterNameResolver(self.state, self.reach, self.query.text(NAMESPACE.name))
        )

    async def paginate[S](self, sources: Sequence[S], show: Callable[[S], Struct]) -> Response:
        """Convert `sources` with `show`, and return the page that the query selects.

        The conversion yields to the event loop regularly, so that other requests are not delayed. Without filters or
        sorting, only the requested page is converted. `sources` must not change in the meantime, so take them from a
        single `State`.
        """
        request = self.parse_list_options()
        if self.route.place is None and not self.reach.everywhere:
            request = replace(request, filters=(self._is_in_permitted_namespace, *request.filters))
        return await self.paginate_without_permission_check(sources, show, request)

    async def paginate_without_permission_check[S](
        self, sources: Sequence[S], show: Callable[[S], Struct], request: lists.ListRequest
    ) -> Response:
        """Convert `sources` with `show`, and return the page that the list options in `request` select.

        Does not filter by permission.

        The client must be allowed to see all `sources`.
        """
        listing, total = self._listing, len(sources)
        if request.is_unfiltered_and_unsorted:
            sources = request.select_page(sources)
        items: list[Struct] = []
        deadline_s = time.perf_counter() + SLICE_S
        for source in sources:
            if request.matches_filters(item := show(source)):
                items.append(item)
            if time.perf_counter() >= deadline_s:
                await trio.lowlevel.checkpoint()
                deadline_s = time.perf_counter() + SLICE_S
        await trio.lowlevel.checkpoint()
        if request.is_unfiltered_and_unsorted:
            return Response(lists.make_page(items, total, request, listing))
        page = lists.sort_items(items, request)[request.offset : request.offset + request.limit]
        return Response(lists.make_page(page, len(items), request, listing))


def raise_for_problems(problems: Iterable[tuple[str, str]]) -> None:
    """Raise `InvalidRequest` if there are any `problems`.

    Each is a field's path and a description of what is expected.
    """
    lines = [f"{path}: {expected}" for path, expected in problems]
    if lines:
        raise InvalidRequest("; ".join(lines))
