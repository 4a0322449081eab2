"""This node's DNS resolver for containers, which listens on the bridge address over UDP and TCP.

Repeated queries are answered from a cache without being parsed. The cache is cleared whenever any relevant part of the
cluster state changes, so that no name outlives its endpoint.

The daemon and its standby (a process that answers while the daemon is down) both run this resolver on the same sockets,
and each takes over from the other. A query that has been read must not be lost in the handover: see `Resolver.serve`.
"""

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
from runtime.network.dns import responses
from runtime.network.dns.address_lookup import find_task_by_address, in_overlay
from runtime.network.dns.cache import ClusterResponseCache, ForwardedResponseCache, make_query_cache_key
from runtime.network.dns.clients import DEFAULT_CLIENT, Client, ClientIdentifier
from runtime.network.dns.framing import receive_message, send_message
from runtime.network.dns.responses import EncodedResponse, ForwardUpstream
from runtime.network.dns.sockets import Address, PendingQueries, ResolverSockets
from runtime.network.dns.upstream import DENIALS, NoAnswer, NoResolver, UpstreamResolvers
from runtime.supervision.error_boundary import catch_and_report, report_error

PORT = 53
_BATCH = 64
"""How many datagrams are answered before other tasks run: under 2 ms with cached answers."""
_DATAGRAM_BYTES = 4096
_PEEKED = 4
"""How many datagrams of a batch are only peeked at until handled, so that killing the process loses none.

This costs an extra system call for each, which a busy resolver skips for the rest of the batch.
"""
_FINISH_S = 2.0
"""How long a stopping resolver keeps working on the queries that it has already read."""
_QUERY = "a DNS query"
"""The label under which unexpected errors are reported. Such an error leaves only one query unanswered."""
_STREAM_IDLE_S = 10.0
_MAX_CACHED_CLIENTS = 4096
_NEW_CLIENT_S = 2.0
"""How long a query waits for a new container's address to become known. Clients retry after 5 s, and Docker's resolver
after 4 s.
"""
_STARTING_CLIENT_S = 8.0
"""The extra wait for an unknown client, if it may be a starting container that can see the queried name.

glibc gives up after 10 s in total.
"""
_UDP, _TCP = b"u", b"t"
_CACHED_CODES = (0, 3)
"""The response codes that are cached: NOERROR and NXDOMAIN."""
_NXDOMAIN = 3
_AUTHORITATIVE = 0x04
"""The flag AA, in the third byte of a message."""
_RCODE = 0x0F
"""The mask of the response code, in a message's fourth byte (the second byte if the id is omitted)."""
_NOT_DELIVERABLE = (
    *(errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM),
    *(errno.ENETUNREACH, errno.ENETDOWN, errno.EHOSTUNREACH, errno.EPERM, errno.EACCES, errno.EINVAL, errno.EMSGSIZE),
)
"""Send errors that are ignored: the buffer is full, or the answer cannot reach the client. A waiting client retries."""


class DnsCounters(Struct):
    """DNS query counters since the daemon started.

    Attributes:
        hits: queries answered from a cache.
        unanswered: queries that no upstream resolver answered, or that exceeded the limit of pending ones.
        refused: queries from clients outside of the overlay.
        answers: the number of answers by response code (RFC 6895 §2.3).
    """

    queries: int = 0
    hits: int = 0
    forwarded: int = 0
    unanswered: int = 0
    refused: int = 0
    answers: list[int] = field(default_factory=lambda: [0] * 16)


class PacketFilter(Protocol):
    """This node's nftables rules. Implemented by `runtime.network.nft_driver.NftablesController`."""

    @property
    def enforced(self) -> State | None:
        """The cluster state that the kernel's current rules were built from, or None if there are no rules."""
        ...

    async def wait_for_enforced_change(self) -> None: ...


class StateSource(Protocol):
    """Provides the current cluster state, and notifies listeners when tasks change.

    Implemented by `consensus.replica.state_machine.StateMachine`.
    """

    @property
    def state(self) -> State: ...

    def add_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None: ...
    def remove_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None: ...


class Resolver:
    """Answers the DNS queries of containers.

    Args:
        filter_: the node's packet filter. A new container's first answer is delayed until the filter lets it connect.
        dead: returns the nodes that gossip considers dead. The resolver compares the sets by identity, so an unchanged
            set must be the same object.
        upstream: answers queries for names outside the cluster.
        refuses_unknown: whether a container that is missing from the state gets SERVFAIL at once, so that the container
            engine asks another node's resolver. This applies only if answers depend on which container asks. Set it if
            the state no longer changes, as in the standby.
    """

    def __init__(
        self,
        fsm: StateSource,
        *,
        dead: Callable[[], Set[str]],
        upstream: UpstreamResolvers,
        filter_: PacketFilter | None = None,
        refuses_unknown: bool = False,
    ) -> None:
        self._fsm = fsm
        self._refuses_unknown = refuses_unknown
        self._filter = filter_
        self._dead = dead
        self._upstream = upstream
        self._cluster_answers = ClusterResponseCache()
        self._forwarded_answers = ForwardedResponseCache()
        self._name_tables: tuple[object, ...] = (None,) * 3
        self._answer_inputs: tuple[object, ...] = (None,) * 6
        self._is_client_allowed: dict[str, bool] = {}
        self._clients = ClientIdentifier(fsm.state)
        self._known_clients: dict[str, Client] = {}
        self._unfinished: set[trio.CancelScope] = set()
        self._finish_by_s = math.inf
        self.counters = DnsCounters()

    async def run(
        self, address: str, *, port: int = PORT, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Bind new sockets and serve on them until cancelled. Passes the bound port to `task_status.started`.

        Raises:
            OSError: the port is in use.
        """
        with ResolverSockets.bind(address, port) as sockets, PendingQueries() as pending:
            task_status.started(sockets.address[1])
            await self.serve(sockets, pending)

    async def serve(
        self, sockets: ResolverSockets, pending: PendingQueries, unanswered: Iterable[tuple[bytes, Address]] = ()
    ) -> None:
        """Serve until cancelled, and then spend up to 2 s finishing the queries that were already read.

        `unanswered` holds the datagrams, with their clients, that another process read from `sockets` but did not
        answer.
        """
        self._finish_by_s = math.inf
        with trio.socket.from_stdlib_socket(sockets.listening.dup()) as listening:
            async with trio.open_nursery() as nursery:

                def handle(query: bytes, client: Address) -> None:
                    try:
                        self._handle_datagram(sockets.datagrams, query, client, pending, nursery)
                    except Exception as error:
                        report_error("query", error)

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
    def _shield_query_from_cancellation(self) -> Iterator[None]:
        """Shield one query's work from the cancellation of `serve`.

        Its errors are also kept from affecting other queries.
        """
        with catch_and_report("query"), trio.CancelScope(shield=True, deadline=self._finish_by_s) as scope:
            self._unfinished.add(scope)
            try:
                yield
            finally:
                self._unfinished.remove(scope)

    # -- datagrams

    @catch_and_report(_QUERY)
    def _handle_datagram(
        self, datagrams: socket.socket, query: bytes, client: Address, pending: PendingQueries, nursery: trio.Nursery
    ) -> None:
        counters = self.counters
        counters.queries += 1
        if not self._is_client_address_allowed(client[0]):
            counters.refused += 1
            return
        asking = self._identify_client(client[0])
        answer = None if asking is None else self._answer_locally(query, asking, tcp=False)
        if isinstance(answer, bytes):
            counters.answers[answer[1] & _RCODE] += 1
            _send_datagram(datagrams, query[:2] + answer, client)
        elif answer is not None or asking is None:
            slot = pending.add(query, client)
            if slot is None:
                counters.unanswered += 1
            else:
                nursery.start_soon(
                    self._answer_pending_datagram, datagrams, query, client, asking, partial(pending.remove, slot)
                )

    async def _answer_pending_datagram(
        self, datagrams: socket.socket, query: bytes, client: Address, asking: Client | None, done: Callable[[], None]
    ) -> None:
        with self._shield_query_from_cancellation(), catch_and_report(_QUERY):
            answer = await self._answer_or_forward(query, client[0], asking, tcp=False)
            if answer is not None:
                self.counters.answers[answer[1] & _RCODE] += 1
                _send_datagram(datagrams, query[:2] + answer, client)
        done()

    # -- streams

    async def _serve_stream(self, stream: trio.SocketStream) -> None:
        goes_on = True
        while goes_on:
            goes_on = False
            with (
                self._shield_query_from_cancellation(),
                catch_and_report(_QUERY),
                suppress(OSError, trio.BrokenResourceError, EOFError),
            ):
                goes_on = await self._answer_on_stream(stream)
            if goes_on:
                # A resolver that stops does not wait for a further query.
                with trio.move_on_after(_STREAM_IDLE_S) as idle:
                    await trio.lowlevel.wait_readable(stream.socket)
                goes_on = not idle.cancelled_caught

    async def _answer_on_stream(self, stream: trio.SocketStream) -> bool:
        """Answer the next query on a TCP connection, and return whether the connection stays open."""
        client, query = stream.socket.getpeername()[0], None
        if not self._is_client_address_allowed(client):
            self.counters.refused += 1
            return False
        with trio.move_on_after(_STREAM_IDLE_S):
            query = await receive_message(stream)
        if query is None:
            return False
        self.counters.queries += 1
        answer = await self._answer_or_forward(query, client, self._identify_client(client), tcp=True)
        if answer is None:
            return False
        self.counters.answers[answer[1] & _RCODE] += 1
        await send_message(stream, query[:2] + answer)
        return True

    # -- answers

    async def _answer_or_forward(self, query: bytes, address: str, client: Client | None, *, tcp: bool) -> bytes | None:
        """Return the answer to a query, without its id.

        If necessary, first wait for an unknown client to be identified, or forward the query upstream.
        """
        if client is None and self._refuses_unknown:
            return responses.make_servfail_if_query(query)
        if client is None:
            client = await self._wait_for_new_client(address)
            if self._may_be_starting_container(query, address):
                client = await self._wait_for_new_client(address, _STARTING_CLIENT_S)
        answer = self._answer_locally(query, client, tcp=tcp)
        if not isinstance(answer, ForwardUpstream):
            return answer
        # For a container on an internal network, upstream DNS would be a way to communicate outside the cluster.
        return (
            responses.make_nxdomain(query)
            if client.is_in_internal_network
            else await self._forward(query, client, tcp=tcp)
        )

    def _may_be_starting_container(self, query: bytes, address: str) -> bool:
        """Return whether the client is still unknown, but may be a starting container that can see the queried name.

        A busy node reports addresses late, and programs exit if their own name or their upstream's name does not
        resolve.
        """
        state = self._fsm.state

        def is_known(client: Client) -> bool:
            return isinstance(
                responses.answer_query(state, self._dead(), query, tcp=True, client=client), EncodedResponse
            )

        return self._clients.find_by_address(state, address) is None and any(
            map(is_known, self._clients.list_starting_clients(state, address))
        )

    async def _wait_for_new_client(self, address: str, timeout_s: float = _NEW_CLIENT_S) -> Client:
        """Wait until the cluster knows the container at `address`, which it learns soon after the container starts.

        Without this wait, names would be looked up in the namespace `default`, and a program might exit on its first
        failed lookup. Also, if this node's nftables rules did not include the container yet, its first connection would
        be dropped and only retried after a second.
        """
        changed = trio.Event()

        def touch(apps: Set[str]) -> None:
            changed.set()

        self._fsm.add_app_change_listener(touch)
        try:
            with trio.move_on_after(timeout_s):
                while (client := self._identify_client(address)) is None:
                    if self._filter is not None and self._is_missing_from_nft_rules(address):
                        await self._filter.wait_for_enforced_change()
                    else:
                        await changed.wait()
                        changed = trio.Event()
                return client
        finally:
            self._fsm.remove_app_change_listener(touch)
        return self._clients.find_by_address(self._fsm.state, address) or DEFAULT_CLIENT

    def _is_missing_from_nft_rules(self, address: str) -> bool:
        """Return whether the container at `address` is in the cluster state, but not yet in the nftables rules."""
        enforced = None if self._filter is None else self._filter.enforced
        return (
            enforced is not None
            and enforced.tasks is not self._fsm.state.tasks
            and find_task_by_address(self._fsm.state, address) is not None
            and find_task_by_address(enforced, address) is None
        )

    def _identify_client(self, address: str) -> Client | None:
        """Identify the client at `address`, or return None while it is unknown.

        Call this first for every query, because it also clears stale caches.
        """
        self._drop_stale_responses()
        if self._clients.alike:
            return DEFAULT_CLIENT
        client = self._known_clients.get(address)
        if client is None:
            if len(self._known_clients) >= _MAX_CACHED_CLIENTS:
                self._known_clients.clear()
            client = self._clients.find_by_address(self._fsm.state, address)
            if client is None or self._is_missing_from_nft_rules(address):
                return None
            self._known_clients[address] = client
        return client

    def _answer_locally(self, query: bytes, client: Client, *, tcp: bool) -> bytes | ForwardUpstream | None:
        """Return the cached or cluster answer without its id.

        Returns `ForwardUpstream` for other names, and None for a non-query.
        """
        prefix = _make_cache_key_prefix(client, tcp=tcp)
        key = client.task_id.encode() + b"/" + prefix + make_query_cache_key(query)
        cached = self._cluster_answers.get(key)
        if cached is None:
            cached = self._forwarded_answers.get(prefix + query[2:], trio.current_time())
        if cached is not None:
            self.counters.hits += 1
            return cached
        answer = responses.answer_query(self._fsm.state, self._dead(), query, tcp=tcp, client=client)
        if not isinstance(answer, EncodedResponse):
            return answer
        if answer.variants[0][1] & _RCODE not in _CACHED_CODES:
            # The error may be due to the EDNS options, which are not part of the key.
            return answer.variants[0]
        self._cluster_answers.put(key, answer.variants)
        return self._cluster_answers.get(key)

    def _drop_stale_responses(self) -> None:
        """Clear the caches whose inputs have changed. State tables are immutable, so they are compared by identity."""
        state = self._fsm.state
        name_tables = (state.apps, state.services, state.tenants, state.clones, state.cluster)
        if any(new is not old for new, old in zip(name_tables, self._name_tables, strict=True)):
            # A name that was forwarded before may now belong to the cluster.
            self._name_tables = name_tables
            self._clients = ClientIdentifier(state)
            self._forwarded_answers.clear()
            self._is_client_allowed.clear()
        inputs = (*name_tables, state.tasks, state.nodes, self._dead())
        if any(new is not old for new, old in zip(inputs, self._answer_inputs, strict=True)):
            self._answer_inputs = inputs
            self._known_clients.clear()
            self._cluster_answers.clear()

    async def _forward(self, query: bytes, client: Client, *, tcp: bool) -> bytes:
        """Forward a query upstream, and return the answer or an error answer, without its id."""
        self.counters.forwarded += 1
        try:
            answer = await self._upstream.ask(query, tcp=tcp)
        except NoAnswer as error:
            self.counters.unanswered += 1
            return (
                isinstance(error, NoResolver) and responses.make_nxdomain_if_cluster_name(query)
            ) or responses.make_servfail(query)
        if answer[3] & _RCODE in DENIALS and (denial := responses.make_nxdomain_if_cluster_name(query)) is not None:
            answer = query[:2] + denial
        elif answer[3] & _RCODE == _NXDOMAIN:
            # Otherwise Docker 20.10 would also ask the resolver of another node, and wait 4 s if that node is down.
            answer = answer[:2] + bytes([answer[2] | _AUTHORITATIVE]) + answer[3:]
        self._forwarded_answers.put(_make_cache_key_prefix(client, tcp=tcp) + query[2:], answer, trio.current_time())
        return answer[2:]

    def _is_client_address_allowed(self, client: str) -> bool:
        """Return whether a client is in the overlay or on this machine.

        Others are refused, to avoid an open resolver.
        """
        allowed = self._is_client_allowed.get(client)
        if allowed is None:
            if len(self._is_client_allowed) >= _MAX_CACHED_CLIENTS:
                self._is_client_allowed.clear()
            is_loopback = ipaddress.ip_address(client).is_loopback
            allowed = self._is_client_allowed[client] = is_loopback or in_overlay(self._fsm.state, client)
        return allowed


def _make_cache_key_prefix(client: Client, *, tcp: bool) -> bytes:
    """Return the part of the cache key that does not come from the query: the transport and the client."""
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
            # During a takeover, the other process may have consumed the datagram that was peeked at here.
            if received != peeked:
                handle(*received)


def _send_datagram(datagrams: socket.socket, answer: bytes, client: Address) -> None:
    try:
        datagrams.sendto(answer, client)
    except OSError as error:
        if error.errno not in _NOT_DELIVERABLE:
            raise
