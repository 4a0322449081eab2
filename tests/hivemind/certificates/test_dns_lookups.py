"""Tests resolving DNS aliases, and waiting for a record to propagate to a name server."""

import socket
import threading
from collections.abc import Iterator

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest
import trio

from consensus.model.domain_settings import DomainSettings
from consensus.model.setting import get_setting_definitions
from hivemind.certificates import dns_lookups
from hivemind.certificates.dns_lookups import DnsLookups

RECORD = "_acme-challenge.shop.example.com."


class NameServer:
    """The server of example.com on loopback. `asked`: how often it was asked for the record, which the third has."""

    def __init__(self) -> None:
        self.asked = 0
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.port = self.socket.getsockname()[1]
        self.lookups = DnsLookups([("127.0.0.1", self.port)])
        self.records = {
            ("example.com.", "SOA"): "ns.example.com. ops.example.com. 1 2 3 4 5",
            ("example.com.", "NS"): "ns.example.com.",
            ("ns.example.com.", "A"): "127.0.0.1",
        }

    def serve(self) -> None:
        while data := self.socket.recvfrom(4096):
            if not data[0]:
                return
            query = dns.message.from_wire(data[0])
            question = query.question[0]
            key = question.name.to_text(), dns.rdatatype.to_text(question.rdtype)
            if key == (RECORD, "TXT"):
                self.asked += 1
                if self.asked == 3:
                    self.records[key] = '"the value"'
            names = {name for name, _ in self.records}
            if key[0] not in names:
                key = f"*.{question.name.parent()}", key[1]
            answer = dns.message.make_response(query)
            if key in self.records:
                answer.answer.append(dns.rrset.from_text(question.name, 1, "IN", key[1], self.records[key]))
            elif key[0] not in names:
                answer.set_rcode(dns.rcode.NXDOMAIN)
            self.socket.sendto(answer.to_wire(), data[1])


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(dns_lookups, "PORT", server.port)
    monkeypatch.setattr(dns_lookups, "_PAUSE_S", 0.01)
    thread = threading.Thread(target=server.serve)
    thread.start()
    yield server
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as end:
        end.sendto(b"", ("127.0.0.1", server.port))
    thread.join()
    server.socket.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "addresses",
    [{"A": "127.0.0.1"}, {"A": "127.0.0.1", "AAAA": "::1"}, {"A": "127.0.0.2", "AAAA": "::ffff:127.0.0.1"}],
    ids=["IPv4 alone", "silent over IPv6", "silent over IPv4"],
)
async def test_the_record_is_awaited_at_the_name_server_address_that_responds(
    server: NameServer, addresses: dict[str, str]
) -> None:
    server.records |= {("ns.example.com.", kind): address for kind, address in addresses.items()}
    with trio.fail_after(20):
        await server.lookups.wait_for_txt_propagation(RECORD, "the value")
    assert server.asked >= 3


async def test_an_unresponsive_server_times_out_early(server: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_lookups, "BLIND_WAIT_S", 0.1)
    server.records["ns.example.com.", "A"] = "127.0.0.2"
    with trio.fail_after(20):
        await server.lookups.wait_for_txt_propagation(RECORD, "the value")
    assert server.asked == 0


@pytest.mark.parametrize(
    ("aliases", "target"),
    [
        ({}, RECORD),
        ({RECORD: "a.example.net.", "a.example.net.": "b.example.org."}, "b.example.org."),
        ({"*.shop.example.com.": "balancer.example.net."}, RECORD),
        ({"*.shop.example.com.": "balancer.example.net.", RECORD: "a.example.net."}, "a.example.net."),
        ({RECORD: RECORD}, RECORD),
    ],
)
async def test_aliases_are_followed_unless_a_wildcard_made_them(
    server: NameServer, aliases: dict[str, str], target: str
) -> None:
    server.records |= {(name, "CNAME"): alias for name, alias in aliases.items()}
    assert await server.lookups.follow_cname_chain(RECORD) == target


def test_resolvers_are_addresses_with_optional_ports() -> None:
    settings = DomainSettings(dns_resolvers="10.0.0.1, 10.0.0.2:54,::1,[::2]:55")
    assert settings.resolver_addresses == (("10.0.0.1", 53), ("10.0.0.2", 54), ("::1", 53), ("::2", 55))
    for text in ("dns.test", "10.0.0", "10.0.0.1:", "10.0.0.1:0", "[::1]:65536"):
        with pytest.raises(ValueError, match=r"domains\.dns_resolvers: expected addresses"):
            get_setting_definitions()["domains.dns_resolvers"].checked(text)
