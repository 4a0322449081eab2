"""Forward DNS queries to the host's own resolvers, with the same order and search domains as its C library."""

import socket
from collections.abc import Callable, Sequence

import dns.exception
import dns.message
import dns.name
import trio
from msgspec import Struct

from runtime.network.dns import responses, search_domains
from runtime.network.dns.framing import receive_message, send_message
from runtime.network.dns.resolv_conf import ResolvConf

ROUNDS = 2
"""How many times each resolver is tried."""
_DATAGRAM_BYTES = 65535
_PORT = 53
_RCODE, _NOERROR, _NXDOMAIN, _REFUSED = 0x0F, 0, 3, 5
DENIALS = (_NXDOMAIN, _REFUSED)
"""The codes of an answer for a name that does not exist, or that no resolver of the machine is responsible for."""


class NoAnswer(Exception):
    """No resolver of this machine answered."""


class NoResolver(NoAnswer):
    """This machine has no resolvers."""


class Timeouts(Struct, frozen=True):
    """The timeouts for queries to upstream resolvers.

    Attributes:
        server_s: how long to wait for one resolver before also asking the next.
        total_s: how long to wait for all resolvers. Docker's embedded resolver asks the next node's resolver after 4 s.
        silent_s: how long an unresponsive resolver stays marked as silent. A resolver is marked if it misses `server_s`
            and has answered no query within the last `silent_s`. A silent resolver is still asked, but the next
            resolver is asked at the same time. A resolver that is slow for just one name is not marked, because the
            next resolver may not know the same names.
        outage_s: replaces `total_s` while all resolvers are silent. The machine may have no network at all, and C
            libraries repeat their query several times after a SERVFAIL.
    """

    server_s: float = 1.0
    total_s: float = 3.5
    silent_s: float = 10.0
    outage_s: float = 0.1


class UpstreamResolvers:
    """A client for the host's upstream resolvers. `conf` returns the host's current resolver configuration."""

    def __init__(self, conf: Callable[[], ResolvConf], *, port: int = _PORT, timeouts: Timeouts | None = None) -> None:
        self._conf = conf
        self._port = port
        self._timeouts = timeouts or Timeouts()
        self._answered_at_s: dict[str, float] = {}
        self._silent_until_s: dict[str, float] = {}
        self._outage_until_s = 0.0

    async def ask(self, query: bytes, *, tcp: bool) -> bytes:
        """Forward an encoded query and return the encoded answer, with the query's id.

        Short names are also looked up in the host's search domains.

        Raises:
            NoAnswer: no resolver answered in time.
        """
        conf = self._conf()
        message = dns.message.from_wire(query)
        asked = message.question[0].name
        answers: dict[dns.name.Name, bytes] = {}
        for name in search_domains.list_search_names(message, conf):
            answer = answers[name] = await self._ask(
                conf.servers, search_domains.replace_query_name(query, asked, name), tcp=tcp
            )
            if answer[3] & _RCODE == _NOERROR:
                return answer if name == asked else _encode_cname_answer(message, query, answer, tcp=tcp)
        if all(answer[3] & _RCODE in DENIALS for answer in answers.values()) or len(answers) == 1:
            return answers[asked]
        # The name may exist in a domain that could not be searched. As in glibc, the result is then an error, not
        # NXDOMAIN.
        return query[:2] + responses.make_servfail(query)

    async def _ask(self, servers: Sequence[str], query: bytes, *, tcp: bool) -> bytes:
        """Ask the servers and return the first conclusive answer.

        If all servers answer inconclusively, returns the answer with the lowest response code, so that REFUSED ranks
        last.

        Raises:
            NoAnswer: a server did not answer in time, and no other answer is conclusive.
        """
        if not servers:
            raise NoResolver
        conclusive: list[bytes] = []
        inconclusive: dict[str, bytes] = {}

        async def ask(server: str, ended: trio.Event) -> None:
            try:
                answer = await (self._query_over_tcp(server, query) if tcp else self._query_over_udp(server, query))
            except OSError, trio.BrokenResourceError, EOFError:
                # The server is unreachable or not listening.
                return
            finally:
                ended.set()
            self._answered_at_s[server] = trio.current_time()
            self._silent_until_s.pop(server, None)
            self._outage_until_s = 0.0
            if _is_conclusive(answer):
                conclusive.append(answer)
                nursery.cancel_scope.cancel()
            else:
                inconclusive[server] = answer

        is_outage = trio.current_time() < self._outage_until_s
        with trio.move_on_after(self._timeouts.outage_s if is_outage else self._timeouts.total_s):
            async with trio.open_nursery() as nursery:
                for number in range(ROUNDS * len(servers)):
                    server = servers[number % len(servers)]
                    if server not in inconclusive:
                        ended = trio.Event()
                        nursery.start_soon(ask, server, ended)
                        if number >= len(servers) - 1 or not self._is_marked_unresponsive(server):
                            await self._wait_before_next_server(server, ended)
        if conclusive:
            return conclusive[0]
        if len(inconclusive) < len(set(servers)):
            if not is_outage and not any(map(self._answered_recently, servers)):
                self._outage_until_s = trio.current_time() + self._timeouts.silent_s
            raise NoAnswer
        return min(inconclusive.values(), key=lambda answer: answer[3] & _RCODE)

    def _answered_recently(self, server: str) -> bool:
        at_s = self._answered_at_s.get(server)
        return at_s is not None and trio.current_time() - at_s < self._timeouts.silent_s

    def _is_marked_unresponsive(self, server: str) -> bool:
        return self._silent_until_s.get(server, 0.0) > trio.current_time()

    async def _wait_before_next_server(self, server: str, ended: trio.Event) -> None:
        """Wait until the server's query has ended, or until it is time to also ask the next server."""
        with trio.move_on_after(self._timeouts.server_s) as timeout:
            await ended.wait()
        if timeout.cancelled_caught and not self._answered_recently(server):
            self._silent_until_s[server] = trio.current_time() + self._timeouts.silent_s

    async def _query_over_udp(self, server: str, query: bytes) -> bytes:
        # Each query has its own socket: a random source port makes forged answers harder (RFC 5452 §9.2).
        family = socket.AF_INET6 if ":" in server else socket.AF_INET
        with trio.socket.socket(family, socket.SOCK_DGRAM) as connected:
            await connected.connect((server, self._port))
            await connected.send(query)
            while True:
                answer = await connected.recv(_DATAGRAM_BYTES)
                if _is_answer_to(query, answer):
                    return answer

    async def _query_over_tcp(self, server: str, query: bytes) -> bytes:
        async with await trio.open_tcp_stream(server, self._port) as stream:
            await send_message(stream, query)
            answer = await receive_message(stream)
        if answer is None or not _is_answer_to(query, answer):
            raise EOFError("no answer")
        return answer


def _encode_cname_answer(message: dns.message.Message, query: bytes, answer: bytes, *, tcp: bool) -> bytes:
    """Convert the answer for an expanded name into an answer to `query`. `message` is the same query, parsed."""
    limit = responses.TCP_BYTES if tcp else responses.get_max_udp_size(message)
    try:
        return (
            query[:2]
            + responses.encode_answer_variants(search_domains.wrap_answer_in_cname(message, answer), limit).variants[0]
        )
    except dns.exception.DNSException:
        # The answer cannot be parsed.
        return query[:2] + responses.make_servfail(query)


def _is_conclusive(answer: bytes) -> bool:
    """Return whether the answer establishes if the name exists.

    An empty answer from a server that is neither authoritative nor recursive does not (a lame delegation, RFC 1912
    §2.8).
    """
    code, is_authoritative, is_recursive = answer[3] & _RCODE, answer[2] & 0x04, answer[3] & 0x80
    return code == _NXDOMAIN or (code == _NOERROR and bool(answer[6:8] != bytes(2) or is_authoritative or is_recursive))


def _is_answer_to(query: bytes, answer: bytes) -> bool:
    """Return whether `answer` has the same id as `query` and, ignoring case, the same question."""
    end = _find_question_end(query)
    if len(answer) < end or answer[:2] != query[:2] or not answer[2] & 0x80:
        return False
    return answer[12:end].lower() == query[12:end].lower()


def _find_question_end(query: bytes) -> int:
    at = 12
    while query[at]:
        at += 1 + query[at]
    return at + 5
