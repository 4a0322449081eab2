"""The resolver of this node: listens on the bridge address by UDP and TCP.

Repeated queries are answered from a cache without parsing them. The cache is cleared when any part of the state that
answers depend on changes, so that no name outlives its endpoint.

The daemon and its standby both run this resolver on the same sockets, and one takes over from the other. So a query
that was read must not get lost: see `Resolver.serve`.
"""

from __future__ import annotations

import errno
import ipaddress
import math
import socket
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import contextmanager, suppress
from functools import partial
from typing import Protocol

import trio
from msgspec import Struct, field

from consensus.store.state import State
from runtime.network.dns import records
from runtime.network.dns.addresses import in_overlay, task_at
from runtime.network.dns.cache import ClusterAnswers, ForwardedAnswers, question_key
from runtime.network.dns.clients import EVERYBODY, Client, Clients
from runtime.network.dns.framing import receive_message, send_message
from runtime.network.dns.records import Answer, Forward
from runtime.network.dns.sockets import Address, PendingQueries, ResolverSockets
from runtime.network.dns.upstream import DENIALS, NoAnswer, NoResolver, Upstream
from runtime.supervision.containment import contain, contained

PORT = 53
_BATCH = 64
"""How many datagrams are answered before other tasks run: under 2 ms with cached answers."""
_DATAGRAM_BYTES = 4096
_PEEKED = 4
"""How many datagrams of a batch stay in the socket until they are handled, so that a killed process takes none with it.
That costs a system call for each, which a busy resolver saves."""
_FINISH_S = 2.0
"""How long a resolver that stops goes on with the queries that it has read."""
_QUERY = "a DNS query"
"""The unit of failure: an error leaves one query without an answer."""
_STREAM_IDLE_S = 10.0
_MAX_CACHED_CLIENTS = 4096
_NEW_CLIENT_S = 2.0
"""Clients repeat a query after 5 s, and Docker's resolver after 4 s."""
_STARTING_CLIENT_S = 8.0
"""The further wait for a container that would be denied one of its names. glibc gives up after 10 s in all."""
_UDP, _TCP = b"u", b"t"
_CACHED_CODES = (0, 3)
"""NOERROR and NXDOMAIN."""
_NXDOMAIN = 3
_AUTHORITATIVE = 0x04
"""The flag AA, in the third byte of a message."""
_RCODE = 0x0F
"""Mask for the fourth byte of a message, or the second byte without its id."""
_NOT_DELIVERABLE = (
    *(errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM),
    *(errno.ENETUNREACH, errno.ENETDOWN, errno.EHOSTUNREACH, errno.EPERM, errno.EACCES, errno.EINVAL, errno.EMSGSIZE),
)
"""The send buffer is full, or no such answer can go to the client's address. A client that still waits asks again."""


class DnsCounters(Struct):
    """Counts since the daemon's start.

    Attributes:
        hits: queries answered from a cache.
        unanswered: queries that no upstream resolver answered, or that exceeded the limit of pending ones.
        refused: queries from clients outside of the overlay.
        answers: answers by their code (RFC 6895 §2.3).
    """

    queries: int = 0
    hits: int = 0
    forwarded: int = 0
    unanswered: int = 0
    refused: int = 0
    answers: list[int] = field(default_factory=lambda: [0] * 16)


class Filter(Protocol):
    """This node's packet rules. Implemented by `runtime.network.nft.driver.PacketRules`."""

    @property
    def enforced(self) -> State | None:
        """The state that the kernel's rules follow; None if there are no rules."""
        ...

    async def enforced_changed(self) -> None: ...


class StateSource(Protocol):
    """Has the current state, and tells when tasks change. Implemented by `consensus.replica.state_machine.Machine`."""

    @property
    def state(self) -> State: ...

    def on_touch(self, listener: Callable[[Set[str]], None]) -> None: ...
    def off_touch(self, listener: Callable[[Set[str]], None]) -> None: ...


class Resolver:
    """Answers the DNS queries of containers.

    Args:
        filter_: a new container gets its first answer when this filter lets it connect.
        dead: returns the nodes that gossip considers dead. The resolver compares the sets by identity, so an unchanged
            set must be the same object.
        upstream: answers queries for names outside of the cluster.
        refuses_unknown: for a state that no longer changes. A container that it lacks gets SERVFAIL at once, if answers
            depend on who asks. Its engine then asks the resolver of another node.
    """

    def __init__(
        self,
        fsm: StateSource,
        *,
        dead: Callable[[], Set[str]],
        upstream: Upstream,
        filter_: Filter | None = None,
        refuses_unknown: bool = False,
    ) -> None:
        self._fsm = fsm
        self._refuses_unknown = refuses_unknown
        self._filter = filter_
        self._dead = dead
        self._upstream = upstream
        self._cluster_answers = ClusterAnswers()
        self._forwarded_answers = ForwardedAnswers()
        self._name_tables: tuple[object, ...] = (None,) * 3
        self._answer_inputs: tuple[object, ...] = (None,) * 6
        self._is_client_allowed: dict[str, bool] = {}
        self._clients = Clients(fsm.state)
        self._known_clients: dict[str, Client] = {}
        self._unfinished: set[trio.CancelScope] = set()
        self._finish_by_s = math.inf
        self.counters = DnsCounters()

    async def run(
        self, address: str, *, port: int = PORT, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serves on sockets of its own until cancelled. Reports the port as started.

        Raises:
            OSError: the port is in use.
        """
        with ResolverSockets.bind(address, port) as sockets, PendingQueries() as pending:
            task_status.started(sockets.address[1])
            await self.serve(sockets, pending)

    async def serve(
        self, sockets: ResolverSockets, pending: PendingQueries, unanswered: Iterable[tuple[bytes, Address]] = ()
    ) -> None:
        """Serves until cancelled, and then finishes the queries that it has read, for up to 2 s.

        `unanswered`: the datagrams that another process has read from `sockets`, with their clients.
        """
        self._finish_by_s = math.inf
        with trio.socket.from_stdlib_socket(sockets.listening.dup()) as listening:
            async with trio.open_nursery() as nursery:

                def handle(query: bytes, client: Address) -> None:
                    try:
                        self._handle_datagram(sockets.datagrams, query, client, pending, nursery)
                    except Exception as error:
                        contain("query", error)

                try:
                    for query, client in unanswered:
                        handle(query, client)
                    nursery.start_soon(trio.serve_listeners, self._serve_stream, [trio.SocketListener(listening)])
                    await _read_datagrams(sockets.datagrams, handle)
                finally:
                    self._finish_by_s = trio.current_time() + _FINISH_S
                    for scope in self._unfinished:
                        scope.deadline = self._finish_by_s

    @contextmanager
    def _finishing(self) -> Iterator[None]:
        """Lets the work on one query outlast the cancellation of `serve`, and keeps its errors from other queries."""
        with contained("query"), trio.CancelScope(shield=True, deadline=self._finish_by_s) as scope:
            self._unfinished.add(scope)
            try:
                yield
            finally:
                self._unfinished.remove(scope)

    # -- datagrams

    @contained(_QUERY)
    def _handle_datagram(
        self, datagrams: socket.socket, query: bytes, client: Address, pending: PendingQueries, nursery: trio.Nursery
    ) -> None:
        counters = self.counters
        counters.queries += 1
        if not self._is_allowed(client[0]):
            counters.refused += 1
            return
        asking = self._client_at(client[0])
        answer = None if asking is None else self._answer(query, asking, tcp=False)
        if isinstance(answer, bytes):
            counters.answers[answer[1] & _RCODE] += 1
            _send(datagrams, query[:2] + answer, client)
        elif answer is not None or asking is None:
            slot = pending.add(query, client)
            if slot is None:
                counters.unanswered += 1
            else:
                nursery.start_soon(self._answer_later, datagrams, query, client, asking, partial(pending.remove, slot))

    async def _answer_later(
        self, datagrams: socket.socket, query: bytes, client: Address, asking: Client | None, done: Callable[[], None]
    ) -> None:
        with self._finishing(), contained(_QUERY):
            answer = await self._complete_answer(query, client[0], asking, tcp=False)
            if answer is not None:
                self.counters.answers[answer[1] & _RCODE] += 1
                _send(datagrams, query[:2] + answer, client)
        done()

    # -- streams

    async def _serve_stream(self, stream: trio.SocketStream) -> None:
        goes_on = True
        while goes_on:
            goes_on = False
            with self._finishing(), contained(_QUERY), suppress(OSError, trio.BrokenResourceError, EOFError):
                goes_on = await self._answer_on_stream(stream)
            if goes_on:
                # A resolver that stops does not wait for a further query.
                with trio.move_on_after(_STREAM_IDLE_S) as idle:
                    await trio.lowlevel.wait_readable(stream.socket)
                goes_on = not idle.cancelled_caught

    async def _answer_on_stream(self, stream: trio.SocketStream) -> bool:
        """Answers the next query. Returns whether the connection stays open."""
        client, query = stream.socket.getpeername()[0], None
        if not self._is_allowed(client):
            self.counters.refused += 1
            return False
        with trio.move_on_after(_STREAM_IDLE_S):
            query = await receive_message(stream)
        if query is None:
            return False
        self.counters.queries += 1
        answer = await self._complete_answer(query, client, self._client_at(client), tcp=True)
        if answer is None:
            return False
        self.counters.answers[answer[1] & _RCODE] += 1
        await send_message(stream, query[:2] + answer)
        return True

    # -- answers

    async def _complete_answer(self, query: bytes, address: str, client: Client | None, *, tcp: bool) -> bytes | None:
        """As `_answer`, but asks an upstream resolver if necessary."""
        if client is None and self._refuses_unknown:
            return records.failure_if_query(query)
        if client is None:
            client = await self._new_client_at(address)
            if self._may_be_denied(query, address):
                client = await self._new_client_at(address, _STARTING_CLIENT_S)
        answer = self._answer(query, client, tcp=tcp)
        if not isinstance(answer, Forward):
            return answer
        # An answer of an outside resolver would be a way out of the cluster.
        return records.denial(query) if client.is_internal else await self._forward(query, client, tcp=tcp)

    def _may_be_denied(self, query: bytes, address: str) -> bool:
        """Whether the client is still unknown, and may be a starting container for which the name is the cluster's.

        A busy node reports addresses late, and programs end if their own name or their upstream does not exist.
        """
        state = self._fsm.state

        def is_known(client: Client) -> bool:
            return isinstance(records.answer(state, self._dead(), query, tcp=True, client=client), Answer)

        return self._clients.at(state, address) is None and any(
            map(is_known, self._clients.list_starting(state, address))
        )

    async def _new_client_at(self, address: str, timeout_s: float = _NEW_CLIENT_S) -> Client:
        """Waits until the cluster knows the container at `address`, which it learns soon after its start.

        Names would otherwise be looked up in `default`, and a program might end at its first one. Its first connection
        would be dropped, and repeated after a second, if the packet rules did not know it yet.
        """
        changed = trio.Event()

        def touch(apps: Set[str]) -> None:
            changed.set()

        self._fsm.on_touch(touch)
        try:
            with trio.move_on_after(timeout_s):
                while (client := self._client_at(address)) is None:
                    if self._filter is not None and self._is_held_back(address):
                        await self._filter.enforced_changed()
                    else:
                        await changed.wait()
                        changed = trio.Event()
                return client
        finally:
            self._fsm.off_touch(touch)
        return self._clients.at(self._fsm.state, address) or EVERYBODY

    def _is_held_back(self, address: str) -> bool:
        """Whether the cluster knows the container at `address`, and the packet rules do not."""
        enforced = None if self._filter is None else self._filter.enforced
        return (
            enforced is not None
            and enforced.tasks is not self._fsm.state.tasks
            and task_at(self._fsm.state, address) is not None
            and task_at(enforced, address) is None
        )

    def _client_at(self, address: str) -> Client | None:
        """Who asks; None while it is unknown. Call it first: it clears stale caches, too."""
        self._drop_stale_answers()
        if self._clients.alike:
            return EVERYBODY
        client = self._known_clients.get(address)
        if client is None:
            if len(self._known_clients) >= _MAX_CACHED_CLIENTS:
                self._known_clients.clear()
            client = self._clients.at(self._fsm.state, address)
            if client is None or self._is_held_back(address):
                return None
            self._known_clients[address] = client
        return client

    def _answer(self, query: bytes, client: Client, *, tcp: bool) -> bytes | Forward | None:
        """The answer without its id; None if `query` is not a query."""
        prefix = _cache_prefix(client, tcp=tcp)
        key = client.task_id.encode() + b"/" + prefix + question_key(query)
        cached = self._cluster_answers.get(key)
        if cached is None:
            cached = self._forwarded_answers.get(prefix + query[2:], trio.current_time())
        if cached is not None:
            self.counters.hits += 1
            return cached
        answer = records.answer(self._fsm.state, self._dead(), query, tcp=tcp, client=client)
        if not isinstance(answer, Answer):
            return answer
        if answer.variants[0][1] & _RCODE not in _CACHED_CODES:
            # The error may be due to the EDNS options, which are not part of the key.
            return answer.variants[0]
        self._cluster_answers.put(key, answer.variants)
        return self._cluster_answers.get(key)

    def _drop_stale_answers(self) -> None:
        """Clears the caches whose inputs have changed. The state's tables are immutable: a change replaces a table."""
        state = self._fsm.state
        name_tables = (state.apps, state.services, state.tenants, state.clones, state.cluster)
        if any(new is not old for new, old in zip(name_tables, self._name_tables, strict=True)):
            # A name that was forwarded before may now belong to the cluster.
            self._name_tables = name_tables
            self._clients = Clients(state)
            self._forwarded_answers.clear()
            self._is_client_allowed.clear()
        inputs = (*name_tables, state.tasks, state.nodes, self._dead())
        if any(new is not old for new, old in zip(inputs, self._answer_inputs, strict=True)):
            self._answer_inputs = inputs
            self._known_clients.clear()
            self._cluster_answers.clear()

    async def _forward(self, query: bytes, client: Client, *, tcp: bool) -> bytes:
        """The answer of an upstream resolver, or an error, without its id."""
        self.counters.forwarded += 1
        try:
            answer = await self._upstream.ask(query, tcp=tcp)
        except NoAnswer as error:
            self.counters.unanswered += 1
            return (isinstance(error, NoResolver) and records.denial_if_cluster_name(query)) or records.failure(query)
        if answer[3] & _RCODE in DENIALS and (denial := records.denial_if_cluster_name(query)) is not None:
            answer = query[:2] + denial
        elif answer[3] & _RCODE == _NXDOMAIN:
            # Otherwise Docker 20.10 would also ask the resolver of another node, and wait 4 s if that node is down.
            answer = answer[:2] + bytes([answer[2] | _AUTHORITATIVE]) + answer[3:]
        self._forwarded_answers.put(_cache_prefix(client, tcp=tcp) + query[2:], answer, trio.current_time())
        return answer[2:]

    def _is_allowed(self, client: str) -> bool:
        """Whether a client is in the overlay or on this machine. All others are refused: this is no open resolver."""
        allowed = self._is_client_allowed.get(client)
        if allowed is None:
            if len(self._is_client_allowed) >= _MAX_CACHED_CLIENTS:
                self._is_client_allowed.clear()
            is_loopback = ipaddress.ip_address(client).is_loopback
            allowed = self._is_client_allowed[client] = is_loopback or in_overlay(self._fsm.state, client)
        return allowed


def _cache_prefix(client: Client, *, tcp: bool) -> bytes:
    """What cached answers depend on besides the query."""
    return (_TCP if tcp else _UDP) + client.key.encode() + b"/"


async def _read_datagrams(datagrams: socket.socket, handle: Callable[[bytes, Address], None]) -> None:
    while True:
        await trio.lowlevel.wait_readable(datagrams)
        for number in range(_BATCH):
            try:
                peeked = datagrams.recvfrom(_DATAGRAM_BYTES, socket.MSG_PEEK) if number < _PEEKED else None
                if peeked is not None:
                    handle(*peeked)
                received = datagrams.recvfrom(_DATAGRAM_BYTES)
            except BlockingIOError:
                break
            except OSError:
                # An ICMP error for an earlier answer; the socket remains usable.
                continue
            # During a takeover, the other process may have taken the one that was handled here.
            if received != peeked:
                handle(*received)


def _send(datagrams: socket.socket, answer: bytes, client: Address) -> None:
    try:
        datagrams.sendto(answer, client)
    except OSError as error:
        if error.errno not in _NOT_DELIVERABLE:
            raise
