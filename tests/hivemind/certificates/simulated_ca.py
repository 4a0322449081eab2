"""An ACME server under simulated time, with the published limits of Let's Encrypt and faults to switch on.

The limits are those of https://letsencrypt.org/docs/rate-limits/ of August 2026. It checks no signatures and no proofs.
"""

import base64
import json
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import formatdate
from functools import cache
from typing import Any

import httpx2
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from hivemind.certificates.acme import compute_renewal_id

DAY_S = 86_400.0
STAGING = "https://acme-staging-v02.api.letsencrypt.org/directory"
DIRECTORY = "https://ca.test/directory"
LIMITS = {
    "accounts": (10, 18 * 60),
    "orders": (300, 36),
    "certificates": (5, 34 * 3600),
    "failures": (5, 12 * 60),
    # The real burst is 1,152. A client that keeps within this one for 60 days is not paused for years.
    "failures in a row": (40, DAY_S),
}
"""Token buckets: their size, and the seconds after which they get a token."""
_KEY = ec.generate_private_key(ec.SECP256R1())


def _sign(organization: str, key: Any, names: Any, begin_s: float, end_s: float) -> x509.Certificate:
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)]))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(begin_s, UTC))
        .not_valid_after(datetime.fromtimestamp(end_s, UTC))
        .add_extension(names, critical=True)
        .add_extension(x509.AuthorityKeyIdentifier(b"ca", None, None), critical=False)
        .sign(_KEY, hashes.SHA256())
    )


@cache
def make_chain(organization: str) -> str:
    """Some certificate whose issuer has this organization."""
    names = x509.SubjectAlternativeName([x509.DNSName("a.dev")])
    return _sign(organization, _KEY.public_key(), names, 0, 1).public_bytes(serialization.Encoding.PEM).decode()


def _decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


class SimulatedCa:
    """
    Attributes:
        faults: the names of those that are switched on.
        offences: limits that were exceeded, and requests that the RFCs forbid.
        counts: of accounts, orders, certificates and failures.
        issued: the times at which certificates begin and end, by their names for renewal information.
    """

    def __init__(self, clock: Callable[[], float], lifetime_s: float = 90 * DAY_S) -> None:
        self.clock, self.lifetime_s = clock, lifetime_s
        self.faults: set[str] = set()
        self.offences, self.counts = Counter[str](), Counter[str]()
        self.issued: dict[str, tuple[float, float]] = {}
        self.orders: list[dict[str, Any]] = []
        self._accounts: list[Any] = []
        self._full_at: dict[tuple[str, str], float] = {}
        self._quiet_until_s = 0.0

    def _spend(self, limit: str, subject: str = "") -> None:
        size, refill_s = LIMITS[limit]
        self.counts[limit] += 1
        full_at_s = max(self._full_at.get((limit, subject), 0.0), self.clock()) + refill_s
        if full_at_s - self.clock() > size * refill_s + 1:
            self.offences[limit] += 1
        else:
            self._full_at[limit, subject] = full_at_s

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        _, kind, name = f"{request.url.path}/".split("/")[:3]
        if "down" in self.faults:
            raise httpx2.ConnectError("refused")
        if "busy" in self.faults:
            if self.clock() < self._quiet_until_s - 1:
                self.offences["Retry-After"] += 1
            self._quiet_until_s = self.clock() + 7200
            dates = {"Date": formatdate(self.clock(), usegmt=True)}
            return httpx2.Response(503, headers=dates | {"Retry-After": formatdate(self._quiet_until_s, usegmt=True)})
        if kind == "directory":
            places = {each: f"https://ca.test/{each}" for each in ("newNonce", "newAccount", "newOrder", "renewalInfo")}
            return _reply(200, places | {"meta": {"profiles": {"classic": "", "shortlived": ""}}})
        if kind == "newNonce":
            return _reply(200, {})
        if kind == "renewalInfo":
            return self._advise(name)
        signed = json.loads(request.content)
        header, body = json.loads(_decode(signed["protected"])), json.loads(_decode(signed["payload"]) or "null")
        if kind == "newAccount":
            if header["jwk"] not in self._accounts:
                self._spend("accounts")
                self._accounts.append(header["jwk"])
            return _reply(201, {}, Location=f"https://ca.test/account/{self._accounts.index(header['jwk'])}")
        if "deactivates" in self.faults:
            return _refuse(403, "unauthorized", 'Account is not valid, has status "deactivated"')
        if kind == "account":
            return _reply(200, {"status": "valid"})
        if kind == "newOrder":
            return self._place(body)
        order = self.orders[int(name)]
        if self.clock() > order["expires_s"]:
            return _refuse(404, "malformed", "Expired order")
        return getattr(self, f"_{kind}")(order, body)

    def _advise(self, name: str) -> httpx2.Response:
        begin_s, end_s = self.issued[name]
        if end_s < self.clock():
            self.offences["renewal information after expiry"] += 1
        start_s = self.clock() - 7200 if "revokes" in self.faults else end_s - (end_s - begin_s) * 31 / 90
        start, end = (datetime.fromtimestamp(at_s, UTC).isoformat() for at_s in (start_s, start_s + 3600))
        return _reply(200, {"suggestedWindow": {"start": start, "end": end}})

    def _place(self, body: Any) -> httpx2.Response:
        if "limits" in self.faults:
            self.counts["refusals"] += 1
            return _refuse(429, "rateLimited", "too many certificates", **{"Retry-After": str(int(2 * DAY_S))})
        self._spend("orders")
        order = {"id": len(self.orders), "domain": body["identifiers"][0]["value"], "status": "pending", "body": body}
        self.orders.append(order | {"challenge": {"status": "pending"}, "expires_s": self.clock() + 7 * DAY_S})
        return _reply(201, _show(order), Location=f"https://ca.test/order/{order['id']}")

    def _order(self, order: Any, body: Any) -> httpx2.Response:
        if order["status"] == "valid" and "garbles" in self.faults:
            return httpx2.Response(403, text="<html>blocked</html>")
        return _reply(200, _show(order))

    def _authorization(self, order: Any, body: Any) -> httpx2.Response:
        challenge = {"type": "http-01", "token": "t", "url": f"https://ca.test/challenge/{order['id']}"}
        status = order["status"] if order["status"] in ("pending", "invalid") else "valid"
        challenges = [challenge | order["challenge"]]
        return _reply(200, {"status": status, "identifier": {"value": order["domain"]}, "challenges": challenges})

    def _challenge(self, order: Any, body: Any) -> httpx2.Response:
        error = {"type": "urn:ietf:params:acme:error:connection", "detail": "port 80 is closed"}
        if "checked already" in self.faults:
            # As Pebble answers when an earlier request, such as a former leader's, has been decided meanwhile.
            order.update(status="ready", challenge={"status": "valid"})
            return _refuse(400, "malformed", "Cannot update challenge with status valid, only status pending")
        if "closed" not in self.faults:
            order.update(status="ready", challenge={"status": "valid"})
            self._full_at.pop(("failures in a row", order["domain"]), None)
            return _reply(200, {})
        self._spend("failures", order["domain"])
        self._spend("failures in a row", order["domain"])
        # These two keep the authorization pending (RFC 8555, section 8.2).
        if "step-ca" in self.faults:
            order.update(challenge={"status": "pending", "error": error})
        elif "ZeroSSL" in self.faults:
            order.update(challenge={"status": "processing", "error": error})
        else:
            order.update(status="invalid", challenge={"status": "invalid", "error": error})
        return _reply(200, {})

    def _finalize(self, order: Any, body: Any) -> httpx2.Response:
        if order["status"] != "ready":
            return _refuse(403, "orderNotReady", "Order's status is not acceptable for finalization")
        self._spend("certificates", order["domain"])
        request = x509.load_der_x509_csr(_decode(body["csr"]))
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        # To the server, a node's clock that is ahead looks like this.
        age = 1.1 if "clock far ahead" in self.faults else 0.7 if "clock ahead" in self.faults else 0
        begin_s = self.clock() - age * self.lifetime_s
        certificate = _sign("Simulated", request.public_key(), names, begin_s, begin_s + self.lifetime_s)
        self.issued[compute_renewal_id(certificate)] = begin_s, begin_s + self.lifetime_s
        order.update(status="valid", chain=certificate.public_bytes(serialization.Encoding.PEM))
        if "loses answers" in self.faults:
            raise httpx2.ReadTimeout("no answer")
        return _reply(200, _show(order))

    def _certificate(self, order: Any, body: Any) -> httpx2.Response:
        if "withholds" in self.faults:
            return _refuse(404, "malformed", "Certificate not found")
        return httpx2.Response(200, content=order["chain"], headers={"Replay-Nonce": "n"})


def _show(order: Any) -> dict[str, Any]:
    urls = {kind: f"https://ca.test/{kind}/{order['id']}" for kind in ("finalize", "certificate")}
    return {"status": order["status"], "authorizations": [f"https://ca.test/authorization/{order['id']}"], **urls}


def _reply(status: int, body: Any, **headers: str) -> httpx2.Response:
    return httpx2.Response(status, json=body, headers={"Replay-Nonce": "n", **headers})


def _refuse(status: int, kind: str, detail: str, **headers: str) -> httpx2.Response:
    return _reply(status, {"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail}, **headers)
