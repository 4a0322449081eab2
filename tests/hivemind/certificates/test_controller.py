"""Tests the certificate controller: DNS challenges, external accounts, rejections, rate limits and the cluster CA."""

import base64
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import trio
from cryptography import x509

from consensus import commands as c
from consensus.model.domain_settings import DomainSettings
from consensus.model.setting import read_settings_section
from hivemind.certificates.acme_accounts import AcmeAccounts
from hivemind.certificates.backoff import OrderTiming
from hivemind.certificates.decrypted_cache import decrypt_certificate
from hivemind.certificates.dns_lookups import DnsLookups
from tests.hivemind.certificates.world import CA, World
from tests.support.pebble import Pebble, pebble


@pytest.fixture
def awaited_records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the records that were awaited. Pebble's DNS server has no zones, and so no name servers to ask."""
    names: list[str] = []

    async def wait(self: DnsLookups, name: str, value: str) -> None:
        names.append(name)

    monkeypatch.setattr(DnsLookups, "wait_for_txt_propagation", wait)
    return names


@contextmanager
def dns_hook(server: Pebble, login: str) -> Iterator[str]:
    """The URL of a hook with lego's interface, which sets records at the DNS server of `server`."""

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            record = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            known = self.headers["Authorization"] == f"Basic {base64.b64encode(login.encode()).decode()}"
            if known and self.path == "/dns/present":
                server.configure_dns("set-txt", host=record["fqdn"], value=record["value"])
            elif known:
                server.configure_dns("clear-txt", host=record["fqdn"])
            self.send_response(200 if known else 401)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Hook) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}/dns"
        finally:
            listener.shutdown()


@pytest.mark.pebble
async def test_wildcards_use_dns_challenges_also_with_an_external_account(
    tmp_path: Path, awaited_records: list[str]
) -> None:
    key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
    settings = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": key}}
    with pebble(tmp_path / "pebble", settings=settings) as server, dns_hook(server, "bob:pass") as url:
        world = World()
        world.use(server, email="ops@example.com")
        world.deploy("*.example.com")
        await world.lead_until(lambda: "externalAccountBinding" in world.failure("*.example.com")())

        # Each change of the settings is tried at once.
        world.stored["broken"] = "Größe -----BEGIN CERTIFICATE-----"
        world.use(server, acme_ca="broken")
        await world.lead_until(lambda: "domains.acme_ca: certificate: expected PEM" in world.failure("*.example.com")())
        world.stored |= {"account": f"kid-1:{key}\n", "login": "bob:wrong"}
        world.use(server, acme_secret="account")
        await world.lead_until(lambda: "or `domains.dns_hook`" in world.failure("*.example.com")())
        world.use(server, acme_secret="account", dns_hook=url, dns_secret="login")
        await world.lead_until(lambda: "present responded with 401" in world.failure("*.example.com")())
        world.stored["right-login"] = "bob:pass"
        world.use(server, acme_secret="account", dns_hook=url, dns_secret="right-login")
        await world.lead_until(world.has("*.example.com"))

        row = world.row("*.example.com")
        assert row.issued is not None
        assert (row.issued.domains, row.order, row.failure) == (("*.example.com",), None, None)
        bundle = decrypt_certificate(world.keys, world.feed.state, row.issued)
        leaf, *others = x509.load_pem_x509_certificates(bundle.chain.encode())
        assert leaf.issuer == others[0].subject
        assert set(awaited_records) == {"_acme-challenge.example.com."}
        assert row.directory == server.directory

        world.use(server, email="new@example.com")
        world.feed.accepted(c.RenewCertificate("*.example.com"))
        await world.lead_until(lambda: world.row("*.example.com").issued != row.issued)
        assert [account.email for account in world.feed.state.acme_accounts.values()] == ["new@example.com"]

        # The cluster's own CA needs no server, but replaces no valid certificate.
        world.use(server, acme_directory="cluster")
        world.deploy("shop.dev")
        await world.lead_until(world.has("shop.dev"))
        assert (world.row("shop.dev").source, world.row("*.example.com").source) == ("cluster", "acme")


@pytest.mark.pebble
async def test_the_hook_sets_a_delegated_record_at_its_target(tmp_path: Path, awaited_records: list[str]) -> None:
    """As lego's `httpreq` does."""
    with pebble(tmp_path / "pebble") as server, dns_hook(server, "bob:pass") as url:
        server.configure_dns("set-cname", host="_acme-challenge.example.com.", target="shop.proofs.example.net.")
        world = World()
        world.stored["login"] = "bob:pass"
        world.use(server, dns_hook=url, dns_secret="login")
        world.deploy("*.example.com")
        await world.lead_until(world.has("*.example.com"))
    assert awaited_records == ["shop.proofs.example.net."]


@pytest.mark.pebble
@pytest.mark.soak
async def test_a_deactivated_account_is_replaced(tmp_path: Path) -> None:
    with pebble(tmp_path / "pebble", PEBBLE_VA_ALWAYS_VALID="1") as server:
        world = World()
        world.use(server)
        world.deploy("a.example.org")
        await world.lead_until(world.has("a.example.org"))
        for domain, settings in (("b.example.org", {}), ("c.example.org", {"email": "new@example.org"})):
            before = world.feed.state.acme_accounts[server.directory]
            accounts = AcmeAccounts(world.feed.fsm, world.keys, world.sources, world.propose)
            async with accounts.open_client(read_settings_section(world.feed.state.settings, DomainSettings)) as client:
                await client._post(client.account, {"status": "deactivated"})
            world.use(server, **settings)
            world.deploy(domain)
            await world.lead_until(world.has(domain))
            assert world.feed.state.acme_accounts[server.directory].url != before.url


@pytest.mark.pebble
async def test_a_rejection_shows_the_servers_message_and_is_not_retried(tmp_path: Path) -> None:
    with pebble(tmp_path / "pebble", settings={"domainBlocklist": ["blocked.example.org"]}) as server:
        world = World()
        world.use(server)
        world.deploy("blocked.example.org", "closed.example.org")
        server.lead("closed.example.org", [server.address])

        def both() -> bool:
            return bool(world.failure("blocked.example.org")() and world.failure("closed.example.org")())

        await world.lead_until(both)
        assert "forbidden by policy" in world.failure("blocked.example.org")()
        assert "connection refused" in world.failure("closed.example.org")()
        for _ in range(2):
            with trio.move_on_after(1):
                await world.lead_until(lambda: False)
        assert [row.failure.attempts for row in world.feed.state.certificates.values() if row.failure] == [1, 1]
        world.feed.accepted(c.RenewCertificate("blocked.example.org"))
        await world.lead_until(lambda: world.failure("blocked.example.org")())


@pytest.mark.pebble
async def test_an_issued_certificate_is_fetched_by_the_next_leader(tmp_path: Path) -> None:
    """The first one is lost between the server's answer and its own record."""
    with pebble(tmp_path / "pebble", PEBBLE_VA_ALWAYS_VALID="1", PEBBLE_WFE_NONCEREJECT="0") as server:
        world = World()
        world.use(server)
        world.deploy("shop.example.org")
        world.lost = c.IssueCertificate
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.lead_until, lambda: False)
            await world.has_lost.wait()
            nursery.cancel_scope.cancel()
        assert world.row("shop.example.org").order is not None
        await world.lead_until(world.has("shop.example.org"))
        assert server.log.read_text().count("POST /order-plz") == 1
        issued = world.row("shop.example.org").issued
        assert issued is not None
        assert decrypt_certificate(world.keys, world.feed.state, issued).key


@pytest.mark.pebble
async def test_a_private_acme_server_issues_certificates_for_ip_addresses(tmp_path: Path) -> None:
    with pebble(tmp_path / "pebble", PEBBLE_VA_ALWAYS_VALID="1") as server:
        world = World()
        world.use(server, dns_hook="http://127.0.0.1:1")
        world.deploy("10.0.0.5")
        await world.lead_until(world.has("10.0.0.5"))
        issued = world.row("10.0.0.5").issued
        assert issued is not None
        assert issued.domains == ("10.0.0.5",)


@pytest.mark.slow
async def test_non_public_names_get_a_certificate_from_the_cluster_ca() -> None:
    world = World()
    world.deploy("shop.test", "10.0.0.1")
    await world.lead_until(lambda: world.has("shop.test")() and world.has("10.0.0.1")())
    row = world.row("shop.test")
    assert row.issued is not None
    assert (row.source, row.issued.issuer) == ("cluster", "hivemind cluster ca")
    leaf = x509.load_pem_x509_certificate(row.issued.chain.encode())
    leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(CA.certificate_pem.encode()))

    # After the restoration of a backup without its member key, nothing opens the private keys.
    world.member_key = bytes([1] * 32)
    await world.lead_until(lambda: world.row("shop.test").issued != row.issued and world.has("10.0.0.1")())
    issued = world.row("shop.test").issued
    assert issued is not None
    assert decrypt_certificate(world.keys, world.feed.state, issued).key


class LimitedServer:
    """An ACME server that refuses all orders, because there were too many. `orders`: how many were tried."""

    def __init__(self) -> None:
        self.orders = 0
        server = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                base = f"http://127.0.0.1:{server.listener.server_port}"
                places = {"newNonce": "nonce", "newAccount": "account", "newOrder": "order"}
                self._respond(200, {name: f"{base}/{path}" for name, path in places.items()})

            do_HEAD = do_GET

            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["Content-Length"]))
                if self.path == "/account":
                    self._respond(201, {}, Location="http://127.0.0.1/account/1")
                    return
                server.orders += 1
                problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates (5)"}
                self._respond(429, problem, **{"Retry-After": "172800"})

            def _respond(self, status: int, body: Any, **headers: str) -> None:
                data = json.dumps(body).encode()
                self.send_response(status)
                for name, value in {"Replay-Nonce": "n", "Content-Length": str(len(data)), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(data)

            def log_message(self, format: str, *args: object) -> None:
                pass

        self.listener = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.listener.server_port}/"


@pytest.mark.slow
async def test_retry_after_of_a_busy_server_is_respected() -> None:
    server, world = LimitedServer(), World()
    with server.listener:
        threading.Thread(target=server.listener.serve_forever, daemon=True).start()
        world.feed.accepted(c.ChangeSettings({"domains.acme_directory": server.url}))
        world.deploy("shop.example.org")
        await world.lead_until(world.failure("shop.example.org"))
        with trio.move_on_after(1):
            await world.lead_until(lambda: False)
        server.listener.shutdown()
    failure = world.row("shop.example.org").failure
    assert failure is not None
    assert (failure.reason, server.orders) == ("127.0.0.1: too many certificates (5)", 1)
    assert failure.retry_at_s > failure.at_s + 172_000

    # Nothing listens there any more.
    others = [f"n{number}.example.org" for number in range(50)]
    world.deploy(*others)
    world.feed.accepted(c.RenewCertificate("shop.example.org"))
    await world.lead_until(lambda: all(world.failure(domain)() for domain in ("shop.example.org", *others)))
    assert "all attempts to connect to 127.0.0.1" in world.failure("shop.example.org")()


def test_backoff_after_failures_stays_within_the_lets_encrypt_rate_limit() -> None:
    pauses = [OrderTiming().pause_s(failures) for failures in range(1, 9)]
    assert sum(pauses[:3]) < 3600 < sum(pauses[:4]), "five failures in an hour are allowed"
    assert pauses[-1] == 86_400
