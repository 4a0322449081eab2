"""Tests the DNS server over real sockets, queried with dnspython and `dig`."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import dns.edns
import dns.flags
import dns.message
import dns.rcode
import pytest
import trio

from consensus import commands as c
from consensus.model.app_spec import Port
from runtime.network.dns.cache import ForwardedResponseCache
from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.server import Resolver
from runtime.network.dns.ttl import find_ttls, lower_ttls
from runtime.network.dns.upstream import Timeouts, UpstreamResolvers
from tests.runtime.network.dns.cluster import Cluster
from tests.runtime.network.dns.upstreams import FakeResolver, running
from tests.support.addresses import free_port

_HOST = "127.0.53.1"
_TIMEOUT_S = 10


@asynccontextmanager
async def run_dns_server(cluster: Cluster, *search: str) -> AsyncIterator[tuple[Resolver, int, FakeResolver]]:
    dead: frozenset[str] = frozenset()
    upstream = FakeResolver({"example.com": "198.51.100.7", "shop.example": "198.51.100.7"})
    async with running(upstream) as (servers, upstream_port), trio.open_nursery() as nursery:
        conf = ResolvConf(tuple(servers), search)
        asked = UpstreamResolvers(lambda: conf, port=upstream_port, timeouts=Timeouts(server_s=0.5, total_s=1))
        resolver = Resolver(cluster.fsm, dead=lambda: dead, upstream=asked)

        async def serve(task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
            await resolver.run(_HOST, port=free_port(_HOST), task_status=task_status)

        yield resolver, await nursery.start(serve), upstream
        nursery.cancel_scope.cancel()


async def send_query(port: int, name: str, rdtype: str = "A") -> dns.message.Message:
    query = dns.message.make_query(name, rdtype)
    with trio.fail_after(_TIMEOUT_S), trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asked:
        await asked.connect((_HOST, port))
        await asked.send(query.to_wire())
        response = dns.message.from_wire(await asked.recv(4096))
    assert query.is_response(response)
    return response


async def dig(port: int, name: str, rdtype: str, *options: str) -> set[str]:
    argv = ["dig", f"@{_HOST}", "-p", str(port), name, rdtype, "+short", "+time=5", "+noedns", *options]
    done = await trio.run_process(argv, capture_stdout=True)
    return set(done.stdout.decode().splitlines())


async def test_a_forwarded_nxdomain_is_final_for_the_engine() -> None:
    async with run_dns_server(Cluster()) as (_, port, _):
        for _ in ("forwarded", "cached"):
            response = await send_query(port, "nobody.example.com")
            assert (response.rcode(), response.flags & dns.flags.AA) == (dns.rcode.NXDOMAIN, dns.flags.AA)


@pytest.mark.needs("dig")
async def test_dig_and_dnspython_agree_on_every_type() -> None:
    cluster = Cluster()
    cluster.deploy("shop", 2, service="web.local", ports=(Port(80),))
    questions = {
        "A": "web.local",
        "AAAA": "web.local",
        "TXT": "web.local",
        "SRV": "_http._tcp.web.local",
        "PTR": "2.0.244.10.in-addr.arpa",
        "MX": "web.local",
    }
    async with run_dns_server(cluster) as (_, port, _):
        for rdtype, name in questions.items():
            response = await send_query(port, name, rdtype)
            mine = {record.to_text() for rrset in response.answer for record in rrset}
            assert await dig(port, name, rdtype) == mine, rdtype
            assert await dig(port, name, rdtype, "+tcp") == mine, rdtype
            assert bool(mine) == (rdtype not in ("AAAA", "MX"))
        assert (await send_query(port, "nothing.local")).rcode() == dns.rcode.NXDOMAIN


async def test_dns_cookies_do_not_bypass_the_cache_and_bad_option_errors_are_not_cached() -> None:
    cluster = Cluster()
    cluster.deploy("shop", 2)
    async with run_dns_server(cluster) as (resolver, port, _):

        async def first_of(*options: dns.edns.Option) -> str:
            query = dns.message.make_query("shop", "A", use_edns=0, options=list(options))
            with trio.fail_after(_TIMEOUT_S), trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asked:
                await asked.connect((_HOST, port))
                await asked.send(query.to_wire())
                response = dns.message.from_wire(await asked.recv(4096))
            return response.answer[0][0].to_text() if response.answer else dns.rcode.to_text(response.rcode())

        subnet_of_no_family = dns.edns.GenericOption(dns.edns.OptionType.ECS, bytes([0, 9, 24, 0, 1, 2, 3]))
        assert await first_of(subnet_of_no_family) == "FORMERR"
        cookies = [dns.edns.GenericOption(dns.edns.OptionType.COOKIE, bytes([number] * 8)) for number in range(4)]
        turns = [await first_of(cookie) for cookie in cookies]
        assert turns == ["10.244.0.2", "10.244.1.2"] * 2 or turns == ["10.244.1.2", "10.244.0.2"] * 2
        assert (resolver.counters.queries, resolver.counters.hits) == (5, 3)


async def test_an_answer_is_cached_until_the_state_changes() -> None:
    cluster = Cluster()
    first, second = cluster.deploy("shop", 2)
    async with run_dns_server(cluster) as (resolver, port, _):
        for _ in range(5):
            assert len((await send_query(port, "shop")).answer[0]) == 2
        assert (resolver.counters.queries, resolver.counters.hits) == (5, 4)
        cluster.accepted(c.RemoveTasks([second]))
        assert [record.to_text() for record in (await send_query(port, "shop")).answer[0]] == ["10.244.0.2"]
        assert (await send_query(port, f"{first}.local")).answer


@pytest.mark.slow
async def test_answers_for_other_names_are_forwarded_and_cached() -> None:
    cluster = Cluster()
    async with run_dns_server(cluster) as (resolver, port, upstream):
        for _ in range(2):
            assert (await send_query(port, "example.com")).answer[0][0].to_text() == "198.51.100.7"
        assert upstream.asked == ["example.com"]
        assert (await send_query(port, "nothing.example.com")).rcode() == dns.rcode.NXDOMAIN
        upstream.behavior = "silent"
        response = await send_query(port, "silent.example.com")
        assert response.rcode() == dns.rcode.SERVFAIL
        assert response.question
    counters = resolver.counters
    assert (counters.queries, counters.hits, counters.forwarded, counters.unanswered) == (4, 1, 3, 1)
    by_code = {dns.rcode.to_text(dns.rcode.Rcode(code)): count for code, count in enumerate(counters.answers) if count}
    assert by_code == {"NOERROR": 2, "SERVFAIL": 1, "NXDOMAIN": 1}


async def test_names_of_the_local_network_resolve_unless_the_cluster_has_the_same() -> None:
    cluster = Cluster()
    cluster.deploy("shop", 1, service="web.local")
    async with run_dns_server(cluster, "corp.local") as (_, port, upstream):
        upstream.hosts |= {f"{name}.corp.local": "192.0.2.1" for name in ("dc1", "shop", "web")}
        for name in ("dc1.corp.local", "dc1", "shop.corp.local"):
            assert (await send_query(port, name)).answer[-1][0].to_text() == "192.0.2.1", name
        upstream.asked.clear()
        for name in ("shop", "web", "web.local", "SHOP.Local."):
            assert (await send_query(port, name)).answer[-1][0].to_text() == "10.244.0.2", name
            assert not (await send_query(port, name, "AAAA")).answer
        assert not upstream.asked


async def test_nxdomain_for_a_possible_cluster_name_is_cached_only_briefly() -> None:
    """RFC 2308. Upstream resolvers say so for a day, but the name may be deployed within a minute."""
    async with run_dns_server(Cluster()) as (_, port, upstream):
        for behavior in ("", "REFUSED"):
            upstream.behavior = behavior
            for name in ("nothing", "nothing.local", "x.y.local"):
                response = await send_query(port, behavior + name)
                assert response.rcode() == dns.rcode.NXDOMAIN
                assert response.flags & dns.flags.AA, "Docker's resolver then asks no other"
                assert [rrset.ttl for rrset in response.authority] == [5]
        assert (await send_query(port, "nothing.example")).rcode() == dns.rcode.REFUSED


def test_the_ttls_of_cached_answers_count_down() -> None:
    response = dns.message.make_response(dns.message.make_query("example.com", "A"))
    response.answer.append(dns.rrset.from_text("example.com.", 60, "IN", "A", "198.51.100.7"))
    kept = ForwardedResponseCache()
    kept.put(b"question", response.to_wire(), 100.0)
    for now_s, ttl_s in ((100.0, 60), (120.5, 40), (159.9, 1)):
        found = kept.get(b"question", now_s)
        assert found is not None
        assert dns.message.from_wire(b"\0\0" + found).answer[0].ttl == ttl_s
    assert kept.get(b"question", 160.0) is None
    kept.put(b"cut off", response.to_wire()[:-3], 100.0)
    assert kept.get(b"cut off", 100.0) is None


async def test_a_new_app_overrides_the_upstream_name_at_once() -> None:
    cluster = Cluster()
    async with run_dns_server(cluster) as (_, port, _):
        assert (await send_query(port, "shop.example")).answer[0][0].to_text() == "198.51.100.7"
        cluster.deploy("shop.example", 1)
        assert (await send_query(port, "shop.example")).answer[0][0].to_text() == "10.244.0.2"


@pytest.mark.slow
async def test_many_concurrent_queries_are_all_answered() -> None:
    cluster = Cluster()
    cluster.deploy("shop", 2)
    async with run_dns_server(cluster) as (_, port, _), trio.open_nursery() as nursery:
        for number in range(200):
            nursery.start_soon(send_query, port, "shop" if number % 2 else f"x{number}.local")


async def test_a_tcp_connection_serves_several_queries_and_a_malformed_one_closes_only_it() -> None:
    """RFC 7766 §6.2.1.1: a connection serves many queries."""
    cluster = Cluster()
    cluster.deploy("shop", 60)
    async with run_dns_server(cluster) as (_, port, _):
        for malformed in (b"\0\5hello", b"\xff\xff"):
            async with await trio.open_tcp_stream(_HOST, port) as stream:
                await stream.send_all(malformed)
                await stream.send_eof()
                with trio.fail_after(_TIMEOUT_S):
                    assert await stream.receive_some() == b""
        query = dns.message.make_query("shop", "A").to_wire()
        async with await trio.open_tcp_stream(_HOST, port) as stream:
            for _ in range(2):
                await stream.send_all(len(query).to_bytes(2, "big") + query)
            received = b""
            with trio.fail_after(_TIMEOUT_S):
                while len(received) < 2 * (2 + 22 + 60 * 16):
                    received += await stream.receive_some()
        length = int.from_bytes(received[:2], "big")
        assert len(dns.message.from_wire(received[2 : 2 + length]).answer[0]) == 60


def test_ttls_are_found_and_lowered_in_the_encoded_message() -> None:
    query = dns.message.make_query("www.example.com", "A", use_edns=0)
    response = dns.message.make_response(query)
    owner = response.question[0].name
    response.answer.append(dns.rrset.from_text(owner, 60, "IN", "CNAME", "a.example.com."))
    response.answer.append(dns.rrset.from_text("a.example.com.", 30, "IN", "A", "198.51.100.1", "198.51.100.2"))
    wire = response.to_wire()
    found = find_ttls(wire)
    assert [seconds for _, seconds in found] == [60, 30, 30]
    older = dns.message.from_wire(lower_ttls(wire, found, 40))
    assert [rrset.ttl for rrset in older.answer] == [20, 0]
    for cut in range(len(wire)):
        with pytest.raises(ValueError, match="cut off"):
            find_ttls(wire[:cut])
