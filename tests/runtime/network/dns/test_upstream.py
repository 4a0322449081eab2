"""Tests DNS forwarding to the machine's upstream resolvers, including failover and search domains."""

from pathlib import Path

import dns.flags
import dns.message
import dns.rcode
import pytest
import trio

from runtime.network.dns import resolv_conf
from runtime.network.dns.resolv_conf import ResolvConf, parse_resolv_conf
from runtime.network.dns.upstream import NoAnswer, NoResolver, Timeouts, UpstreamResolvers
from tests.runtime.network.dns.upstreams import NOBODY, FakeResolver, running

SHORT = Timeouts(server_s=0.5, total_s=5)


async def send_query(upstream: UpstreamResolvers, name: str, rdtype: str = "A") -> dns.message.Message:
    query = dns.message.make_query(name, rdtype)
    response = dns.message.from_wire(await upstream.ask(query.to_wire(), tcp=False))
    assert query.is_response(response)
    return response


def list_record_texts(response: dns.message.Message) -> list[str]:
    assert response.rcode() == dns.rcode.NOERROR
    return [record.to_text() for rrset in response.answer for record in rrset]


@pytest.mark.parametrize("behavior", ["REFUSED", "SERVFAIL", "NOTIMP", "FORMERR", "lame", "silent"])
async def test_if_a_resolver_fails_the_next_one_is_queried(behavior: str) -> None:
    """As in glibc (res_send): only an answer with records and NXDOMAIN are final."""
    first, second = FakeResolver(behavior=behavior), FakeResolver({"www.example": "198.51.100.7"})
    async with running(first, second) as (servers, port):
        upstream = UpstreamResolvers(lambda: ResolvConf(tuple(servers)), port=port, timeouts=SHORT)
        assert list_record_texts(await send_query(upstream, "www.example")) == ["198.51.100.7"]
        assert (await send_query(upstream, "none.example")).rcode() == dns.rcode.NXDOMAIN
    assert first.asked[:1] == ["www.example"]


async def test_if_no_resolver_listens_the_next_one_is_queried_and_nxdomain_is_final() -> None:
    first, second = FakeResolver(), FakeResolver({"www.example": "198.51.100.7"})
    async with running(first, second) as (servers, port):
        upstream = UpstreamResolvers(lambda: ResolvConf((NOBODY, servers[1])), port=port, timeouts=SHORT)
        assert list_record_texts(await send_query(upstream, "www.example")) == ["198.51.100.7"]
        upstream = UpstreamResolvers(lambda: ResolvConf(tuple(servers)), port=port, timeouts=SHORT)
        assert (await send_query(upstream, "www.example")).rcode() == dns.rcode.NXDOMAIN


@pytest.mark.slow
async def test_an_unresponsive_resolver_delays_only_the_first_query() -> None:
    first, second = FakeResolver(behavior="silent"), FakeResolver({"www.example": "198.51.100.7"})
    async with running(first, second) as (servers, port):
        upstream = UpstreamResolvers(
            lambda: ResolvConf(tuple(servers)), port=port, timeouts=Timeouts(server_s=1, total_s=5)
        )
        times = []
        for _ in range(3):
            began = trio.current_time()
            assert list_record_texts(await send_query(upstream, "www.example")) == ["198.51.100.7"]
            times.append(trio.current_time() - began)
        assert sum(times[1:]) < times[0]
        assert len(first.asked) == 3, "a silent resolver is still asked"


@pytest.mark.slow
async def test_one_unanswered_name_does_not_mark_resolvers_unresponsive() -> None:
    """Otherwise the second resolver would be asked for names that only the first one knows, and answer NXDOMAIN."""
    internal, public = FakeResolver({"dc1.corp.example": "192.0.2.1"}), FakeResolver()
    internal.ignored = public.ignored = {"broken.example"}
    async with running(internal, public) as (servers, port):
        timeouts = Timeouts(server_s=0.5, total_s=1.2, outage_s=0)
        upstream = UpstreamResolvers(lambda: ResolvConf(tuple(servers)), port=port, timeouts=timeouts)
        assert list_record_texts(await send_query(upstream, "dc1.corp.example")) == ["192.0.2.1"]
        with pytest.raises(NoAnswer):
            await send_query(upstream, "broken.example")
        assert list_record_texts(await send_query(upstream, "dc1.corp.example")) == ["192.0.2.1"]
        assert set(public.asked) == {"broken.example"}


@pytest.mark.slow
async def test_queries_fail_fast_while_all_resolvers_are_unresponsive() -> None:
    """On a machine without a network, containers still ask for the names of apps that are not deployed yet."""
    resolver = FakeResolver({"www.example": "198.51.100.7"}, behavior="silent")
    async with running(resolver) as (servers, port):
        upstream = UpstreamResolvers(
            lambda: ResolvConf(tuple(servers)), port=port, timeouts=Timeouts(server_s=0.5, total_s=2)
        )
        times = []
        for _ in range(3):
            began = trio.current_time()
            with pytest.raises(NoAnswer):
                await send_query(upstream, "www.example")
            times.append(trio.current_time() - began)
        assert sum(times[1:]) < times[0]
        resolver.behavior = ""
        assert list_record_texts(await send_query(upstream, "www.example")) == ["198.51.100.7"]


async def test_if_all_resolvers_fail_the_answer_is_an_error_and_not_nxdomain() -> None:
    failing, refusing = FakeResolver(behavior="SERVFAIL"), FakeResolver(behavior="REFUSED")
    async with running(failing, refusing) as (servers, port):

        def upstream(*asked: str) -> UpstreamResolvers:
            return UpstreamResolvers(
                lambda: ResolvConf(asked), port=port, timeouts=Timeouts(server_s=0.05, total_s=0.3)
            )

        assert (await send_query(upstream(*reversed(servers)), "www.example")).rcode() == dns.rcode.SERVFAIL
        assert (await send_query(upstream(servers[1]), "www.example")).rcode() == dns.rcode.REFUSED
        with pytest.raises(NoAnswer):
            await send_query(upstream(servers[1], NOBODY), "www.example")
        with pytest.raises(NoResolver):
            await send_query(upstream(), "www.example")


async def test_short_names_are_looked_up_in_the_search_domains() -> None:
    hosts = {"dc1.corp.example": "192.0.2.1", "nas": "192.0.2.2", "db.site.corp.example": "192.0.2.3"}
    resolver = FakeResolver(hosts)
    async with running(resolver) as (servers, port):
        conf = ResolvConf(tuple(servers), ("lab.example", "corp.example"))
        upstream = UpstreamResolvers(lambda: conf, port=port, timeouts=SHORT)
        response = await send_query(upstream, "DC1")
        assert list_record_texts(response) == ["DC1.corp.example.", "192.0.2.1"]
        assert [rrset.ttl for rrset in response.answer] == [60, 60]
        assert resolver.asked == ["DC1.lab.example", "DC1.corp.example"]
        assert list_record_texts(await send_query(upstream, "dc1", "AAAA")) == ["dc1.corp.example."], (
            "it has no such address"
        )
        assert list_record_texts(await send_query(upstream, "nas")) == ["192.0.2.2"], (
            "as routers at home name their hosts"
        )
        assert (await send_query(upstream, "none")).rcode() == dns.rcode.NXDOMAIN

        resolver.asked.clear()
        assert (await send_query(upstream, "com", "NS")).rcode() == dns.rcode.NXDOMAIN
        assert (await send_query(upstream, "db.site")).rcode() == dns.rcode.NXDOMAIN
        assert resolver.asked == ["com", "db.site"]
        conf = ResolvConf(tuple(servers), ("not..a.domain", "x" * 64, "corp.example"), ndots=2)
        assert list_record_texts(await send_query(upstream, "db.site")) == ["db.site.corp.example.", "192.0.2.3"]


async def test_malformed_and_large_answers_for_expanded_names_are_handled() -> None:
    resolver = FakeResolver({"dc1.corp.example": "192.0.2.1"})
    async with running(resolver) as (servers, port):
        upstream = UpstreamResolvers(lambda: ResolvConf(tuple(servers), ("corp.example",)), port=port, timeouts=SHORT)
        resolver.behavior = "cut off"
        assert (await send_query(upstream, "dc1")).rcode() == dns.rcode.SERVFAIL
        resolver.behavior = "large"
        response = await send_query(upstream, "dc1")
        assert response.flags & dns.flags.TC
        assert len(list_record_texts(response)) > 20


def test_resolv_conf_is_parsed_as_in_the_c_libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """resolv.conf(5)."""
    text = """# made by hand
; nameserver 192.0.2.9
domain old.example
search corp.example. LAB.example
options edns0 ndots:2 trust-ad ndots:many
nameserver 10.244.0.1
nameserver 192.0.2.1
nameserver fe80::1%eth0
nameserver 192.0.2..7
nameserver
"""
    found = parse_resolv_conf(text)
    assert found == ResolvConf(("10.244.0.1", "192.0.2.1", "fe80::1%eth0"), ("corp.example", "lab.example"), 2)
    assert parse_resolv_conf("search .\noptions ndots:99\n") == ResolvConf(ndots=15), (
        "systemd-resolved writes it for no domain"
    )

    monkeypatch.setattr(resolv_conf, "PATH", tmp_path / "resolv.conf")
    assert resolv_conf.read_resolv_conf(lambda _: False) == ResolvConf()
    resolv_conf.PATH.write_text(text)
    assert resolv_conf.read_resolv_conf(lambda address: address == "10.244.0.1").servers == (
        "192.0.2.1",
        "fe80::1%eth0",
    )
