"""Fake upstream resolvers on loopback, which can fail in the ways that real ones do."""

import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import trio

from tests.support.addresses import free_port

NOBODY = "127.0.53.9"
"""An address on which no resolver listens."""


class FakeResolver:
    """Answers for the names in `hosts`, and NXDOMAIN for all others.

    Attributes:
        behavior: how it answers instead. An error code such as "SERVFAIL"; "silent": not at all; "lame": with empty
            answers, neither authoritative nor recursive; "cut off": with malformed answers; "large": with 29 addresses
            for each host, which fit into 512 bytes, but not together with an alias.
        ignored: names for which it does not answer, as when the servers of a domain are unreachable.
        asked: the names of all queries.
    """

    def __init__(self, hosts: Mapping[str, str] | None = None, behavior: str = "") -> None:
        self.hosts = dict(hosts or {})
        self.behavior = behavior
        self.ignored: set[str] = set()
        self.asked: list[str] = []

    async def run(self, address: str, port: int, *, task_status: trio.TaskStatus[int]) -> None:
        with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as bound:
            await bound.bind((address, port))
            task_status.started(bound.getsockname()[1])
            while True:
                wire, client = await bound.recvfrom(4096)
                query = dns.message.from_wire(wire)
                self.asked.append(query.question[0].name.to_text(omit_final_dot=True))
                if self.behavior != "silent" and self.asked[-1] not in self.ignored:
                    answer = self._answer(query).to_wire()
                    await bound.sendto(answer[:-3] if self.behavior == "cut off" else answer, client)

    def _answer(self, query: dns.message.Message) -> dns.message.Message:
        response = dns.message.make_response(query, recursion_available=self.behavior != "lame")
        if self.behavior == "lame":
            return response
        if self.behavior not in ("", "cut off", "large"):
            response.set_rcode(dns.rcode.from_text(self.behavior))
            return response
        (question,) = query.question
        address = self.hosts.get(question.name.to_text(omit_final_dot=True).lower())
        if address is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
            soa = "a.example. b.example. 1 86400 86400 86400 86400"
            response.authority.append(dns.rrset.from_text(".", 86400, "IN", "SOA", soa))
        elif question.rdtype == dns.rdatatype.A:
            others = [f"198.51.100.{number}" for number in range(28)] if self.behavior == "large" else []
            response.answer.append(dns.rrset.from_text(question.name, 60, "IN", "A", address, *others))
        return response


@asynccontextmanager
async def running(*resolvers: FakeResolver) -> AsyncIterator[tuple[Sequence[str], int]]:
    """Runs the resolvers, and yields their addresses and their common port."""
    addresses = [f"127.0.53.{10 + number}" for number in range(len(resolvers))]
    async with trio.open_nursery() as nursery:
        port = free_port()
        for address, resolver in zip(addresses, resolvers, strict=True):
            await nursery.start(resolver.run, address, port)
        yield addresses, port
        nursery.cancel_scope.cancel()
