"""Tests the ACME client against responses that Pebble does not produce."""

import base64
import json
from datetime import UTC, datetime
from typing import Any

import httpx2
import pytest
import trio.testing
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from hivemind.certificates.acme import AcmeAway, AcmeClient, AcmeError, compute_renewal_id

KEY = ec.generate_private_key(ec.SECP256R1())
DIRECTORY = {name: f"https://ca.test/{name}" for name in ("newNonce", "newAccount", "newOrder", "renewalInfo")}
ORDER = {"status": "pending", "authorizations": [], "finalize": "https://ca.test/finalize"}


class Server:
    """Refuses the orders whose number is in `refusals`, with these kinds of errors. `bodies`: all orders."""

    def __init__(self, **refusals: str) -> None:
        self.refusals, self.bodies, self.away = refusals, list[Any](), 0
        http = httpx2.AsyncClient(transport=httpx2.MockTransport(self.answer))
        self.client = AcmeClient(http, "https://ca.test/directory", KEY, "https://ca.test/account/1")

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        if self.away:
            self.away -= 1
            return httpx2.Response(503, json={"detail": "Service busy; retry later."})
        path, headers = request.url.path, {"Replay-Nonce": "n", "Location": "https://ca.test/order/1"}
        if path == "/directory":
            return httpx2.Response(200, json=DIRECTORY)
        if path.startswith("/renewalInfo/"):
            window = {"start": "2025-01-02T04:00:00Z", "end": "2025-01-03T04:00:00Z"}
            return httpx2.Response(200, json={"suggestedWindow": window})
        if path == "/newOrder":
            payload = json.loads(request.content)["payload"]
            self.bodies.append(json.loads(base64.urlsafe_b64decode(payload + "==")))
            kind = self.refusals.get(f"n{len(self.bodies)}")
            if kind:
                problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": f"it is {kind}"}
                return httpx2.Response(400, json=problem, headers=headers)
            return httpx2.Response(201, json=ORDER, headers=headers)
        return httpx2.Response(200, headers=headers)


def test_the_certificate_id_matches_the_rfc() -> None:
    """RFC 9773, section 4.1."""
    issuer = x509.AuthorityKeyIdentifier(bytes.fromhex("69885b6b87464041e1b37b847ba0ae2cde01c8d4"), None, None)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(x509.Name([]))
        .public_key(KEY.public_key())
        .serial_number(0x87654321)
        .not_valid_before(datetime(2025, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2025, 2, 1, tzinfo=UTC))
        .add_extension(issuer, critical=False)
        .sign(KEY, hashes.SHA256())
    )
    assert compute_renewal_id(certificate) == "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"


async def test_a_renewal_references_the_previous_certificate_if_the_server_supports_it() -> None:
    server = Server()
    window = await server.client.fetch_renewal_window("a.b")
    assert window is not None
    assert window.start == datetime(2025, 1, 2, 4, tzinfo=UTC)
    await server.client.place_order("shop.dev", "a.b")
    assert [body.get("replaces") for body in server.bodies] == ["a.b"]
    server = Server(n1="alreadyReplaced")
    await server.client.place_order("shop.dev", "a.b")
    assert [body.get("replaces") for body in server.bodies] == ["a.b", None]
    server = Server(n1="rateLimited")
    with pytest.raises(AcmeError, match=r"^ca\.test: it is rateLimited$"):
        await server.client.place_order("shop.dev", "a.b")
    assert len(server.bodies) == 1


async def test_bad_nonces_and_short_outages_are_retried(autojump_clock: trio.testing.MockClock) -> None:
    server = Server(n1="badNonce", n2="badNonce", n3="badNonce")
    await server.client.place_order("shop.dev")
    assert len(server.bodies) == 4
    server.away = 2
    await server.client.place_order("shop.dev")
    server.away = 3
    with pytest.raises(AcmeAway, match=r"^ca\.test: Service busy; retry later\.$"):
        await server.client.place_order("shop.dev")
