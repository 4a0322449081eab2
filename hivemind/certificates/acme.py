"""A client for ACME servers (RFC 8555): signed requests, their errors, and the objects of the server.

It keeps no state but the nonces: orders and accounts are URLs, which another node can go on with.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Mapping
from datetime import datetime
from typing import Any, TypeVar
from urllib.parse import urlsplit

import httpx2
import msgspec
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from msgspec import Struct

from hivemind.certificates.public_names import is_address
from runtime.request_errors import REQUEST_ERRORS, describe_error, parse_retry_after_s

_ERROR = "urn:ietf:params:acme:error:"
_NONCE_ATTEMPTS = 20
"""Servers may refuse good nonces. Some refuse many when they are busy."""
_AWAY_PAUSES_S = (0.5, 2.0)
"""Between the attempts of a request that the server did not answer."""
_LONGEST_AWAY_S = 10.0
"""A server that asks for a longer pause ends the attempt."""
_LONGEST_POLL_S = 5.0
_LONGEST_PAUSE_S = 14 * 86_400.0
"""The longest Retry-After that is believed. The limits of Let's Encrypt span a week."""
_NUMBER_BYTES = 32
"""Of a number in a signature by a P-256 key."""
ACCOUNT_ERRORS = ("accountDoesNotExist", "unauthorized")
"""The kinds of errors that may mean that the account is gone."""
T = TypeVar("T")


class AcmeError(Exception):
    """Why the server has not done what was asked, in its own words if it has any. Never contains a key.

    Attributes:
        kind: as in RFC 8555, section 6.7, without the prefix: `rateLimited`; "" if the server did not say.
        retry_after_s: the pause that the server asks for.
        is_final: whether the server has refused for good, so that the order cannot go on.
    """

    def __init__(self, message: str, kind: str = "", retry_after_s: float = 0.0, *, is_final: bool = False) -> None:
        super().__init__(message)
        self.kind = kind
        self.retry_after_s = min(retry_after_s, _LONGEST_PAUSE_S)
        self.is_final = is_final


class AcmeAway(AcmeError):
    """The server does not answer, or not in time. The order stays valid."""


class AcmeUnreachable(AcmeAway):
    """No request reaches the server."""


class Problem(Struct, frozen=True):
    """An error of the server (RFC 7807)."""

    type: str = ""
    detail: str = ""
    subproblems: tuple[Problem, ...] = ()

    @property
    def kind(self) -> str:
        return self.type.removeprefix(_ERROR)

    def __str__(self) -> str:
        details = [" ".join(self.detail.split()) or self.kind, *(str(one) for one in self.subproblems)]
        return "; ".join(dict.fromkeys(text for text in details if text))


class DirectoryMeta(Struct, frozen=True):
    """`profiles`: the kinds of certificates that an order may ask for, with their descriptions."""

    profiles: dict[str, Any] = {}


class Directory(Struct, frozen=True, rename="camel"):
    """`renewal_info`: "" if the server does not say when to renew certificates."""

    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""
    meta: DirectoryMeta | None = None


class Account(Struct, frozen=True):
    """`status`: valid, deactivated or revoked."""

    status: str = "valid"


class Window(Struct, frozen=True):
    start: datetime
    end: datetime


class RenewalInfo(Struct, frozen=True, rename="camel"):
    """When the server wants a certificate to be renewed (RFC 9773): early if it has to revoke it."""

    suggested_window: Window


class Order(Struct, frozen=True):
    """`status`: pending, ready, processing, valid or invalid."""

    status: str
    authorizations: tuple[str, ...]
    finalize: str
    certificate: str | None = None
    error: Problem | None = None


class Challenge(Struct, frozen=True):
    type: str
    url: str
    status: str
    token: str = ""
    error: Problem | None = None


class Identifier(Struct, frozen=True):
    value: str


class Authorization(Struct, frozen=True):
    """`status`: pending, valid, invalid, deactivated, expired or revoked."""

    status: str
    identifier: Identifier
    challenges: tuple[Challenge, ...]
    wildcard: bool = False

    @property
    def error(self) -> Problem | None:
        return next((one.error for one in self.challenges if one.error is not None), None)

    @property
    def is_stalled(self) -> bool:
        """Whether a challenge has failed, and is only tried again on request, as at step-ca."""
        return any(one.status == "pending" and one.error is not None for one in self.challenges)


Pending = TypeVar("Pending", Order, Authorization)


class ExternalAccount(Struct, frozen=True):
    """The user's account at a CA that does not take everybody. `key` is never shown."""

    id: str
    key: bytes

    def __repr__(self) -> str:
        return f"ExternalAccount({self.id!r})"

    @classmethod
    def read(cls, text: str) -> ExternalAccount:
        """From `KEY_ID:HMAC_KEY`, whose second part is in base64, as CAs show it. Raises AcmeError."""
        account, _, key = text.strip().partition(":")
        try:
            data = base64.b64decode(key.strip().replace("-", "+").replace("_", "/") + "==")
        except ValueError:
            data = b""
        if not account or not data:
            raise AcmeError("domains.acme_secret: expected `KEY_ID:HMAC_KEY`, as the CA shows them")
        return cls(account.strip(), data)


class AcmeClient:
    """Talks to an ACME server.

    Args:
        http: with the CAs that the server's certificate may have.
        directory: URL of the server's directory.
        key: of the account.
        account: its URL; "" before `register`.
    """

    def __init__(
        self, http: httpx2.AsyncClient, directory: str, key: ec.EllipticCurvePrivateKey, account: str = ""
    ) -> None:
        self._http = http
        self.directory = directory
        self.key = key
        self._places: Directory | None = None
        self._nonces: list[str] = []
        self.account = account

    async def register(self, email: str, external: ExternalAccount | None) -> str:
        """Creates the account, or finds the one that has the key already. Returns its URL."""
        directory = await self._find()
        body: dict[str, Any] = {"termsOfServiceAgreed": True, "contact": _contact(email)}
        if external is not None:
            body["externalAccountBinding"] = self._bound_to(external, directory.new_account)
        answer = await self._post(directory.new_account, body, identify=True)
        self.account = self._location(answer)
        return self.account

    async def change_email(self, email: str) -> None:
        await self._post(self.account, {"contact": _contact(email)})

    async def has_lost_account(self) -> bool:
        """Return whether the server has forgotten or deactivated the account. One that it has revoked is not lost."""
        try:
            return (await self.get(self.account, Account)).status == "deactivated"
        except AcmeError as error:
            # RFC 8555, section 7.3.6: all requests of a deactivated account are `unauthorized`.
            if error.kind not in ACCOUNT_ERRORS:
                raise
            return "revoked" not in str(error)

    async def order(self, domain: str, replaced: str = "", profile: str = "") -> tuple[str, Order]:
        """A new order, and its URL. `replaced`: the certificate that it renews, as `renewal_name` names it."""
        directory = await self._find()
        kind = "ip" if is_address(domain) else "dns"
        body: dict[str, Any] = {"identifiers": [{"type": kind, "value": domain}]}
        if profile:
            offered = sorted(directory.meta.profiles) if directory.meta else []
            if profile not in offered:
                raise AcmeError(
                    f"domains.acme_profile: {self.host} has no {profile!r}; it has {', '.join(offered) or 'none'}"
                )
            body["profile"] = profile
        if replaced and directory.renewal_info:
            try:
                answer = await self._post(directory.new_order, {**body, "replaces": replaced})
            except AcmeError as error:
                # It may be another server's, or renewed already.
                if error.kind not in ("malformed", "alreadyReplaced", "unauthorized"):
                    raise
            else:
                return self._location(answer), self._decoded(answer, Order)
        answer = await self._post(directory.new_order, body)
        return self._location(answer), self._decoded(answer, Order)

    async def renewal_window(self, certificate: str) -> Window | None:
        """When to renew the certificate that `renewal_name` names. None if the server does not say."""
        directory = await self._find()
        if not directory.renewal_info:
            return None
        answer = await self._sent("GET", f"{directory.renewal_info.rstrip('/')}/{certificate}")
        if answer.is_error:
            return None
        window = self._decoded(answer, RenewalInfo).suggested_window
        return window if window.start.timestamp() < window.end.timestamp() else None

    async def get(self, url: str, kind: type[T]) -> T:
        return self._decoded(await self._post(url, None), kind)

    async def begin(self, challenge: Challenge) -> None:
        """Tells the server that the answer to `challenge` can be found."""
        await self._post(challenge.url, {})

    async def finalize(self, order: Order, request: bytes) -> None:
        """`request`: for the certificate, as DER."""
        try:
            await self._post(order.finalize, {"csr": _text(request)})
        except AcmeError as error:
            # The request was repeated because its first answer was lost. The order's status tells the result.
            if error.kind != "orderNotReady":
                raise

    async def certificate(self, url: str) -> str:
        """The chain in PEM."""
        return (await self._post(url, None)).text

    async def settled(self, url: str, kind: type[Pending], *, unsettled: tuple[str, ...], timeout_s: float) -> Pending:
        """Return the object at `url` as soon as its status is none of `unsettled`.

        Raises:
            AcmeAway: after `timeout_s`, or if the server waits to be asked again. It has the server's last error.
        """
        pause_s, found = 0.25, None
        with trio.move_on_after(timeout_s):
            while True:
                answer = await self._post(url, None)
                found = self._decoded(answer, kind)
                if found.status not in unsettled:
                    return found
                if isinstance(found, Authorization) and found.is_stalled:
                    break
                pause_s = min(_LONGEST_POLL_S, 2 * pause_s)
                await trio.sleep(min(_LONGEST_POLL_S, max(pause_s, parse_retry_after_s(answer))))
        if found is not None and found.error is not None:
            raise AcmeAway(f"{self.host}: {found.error}")
        raise AcmeAway(f"{self.host}: validation timed out after {timeout_s:g} s")

    def answer_to(self, token: str) -> str:
        """The key authorization that proves that `token` has reached the owner of the account."""
        thumbprint = hashlib.sha256(msgspec.json.encode(dict(sorted(self.jwk.items())))).digest()
        return f"{token}.{_text(thumbprint)}"

    @property
    def host(self) -> str:
        """The server's name, for messages."""
        return urlsplit(self.directory).hostname or self.directory

    # -- requests

    async def _find(self) -> Directory:
        if self._places is None:
            answer = await self._sent("GET", self.directory, follow_redirects=True)
            if answer.is_error:
                raise AcmeUnreachable(f"{self.host}: {_reason(answer)}", retry_after_s=parse_retry_after_s(answer))
            self._places = self._decoded(answer, Directory)
        return self._places

    async def _post(self, url: str, body: Mapping[str, Any] | None, *, identify: bool = False) -> httpx2.Response:
        """`body`: None to read the object at `url`. `identify`: by the key instead of the account's URL."""
        payload = b"" if body is None else msgspec.json.encode(body)
        for _ in range(_NONCE_ATTEMPTS):
            header: dict[str, Any] = {"alg": "ES256", "nonce": await self._nonce(), "url": url}
            header |= {"jwk": self.jwk} if identify else {"kid": self.account}
            content = _signed(header, payload, self._signature)
            answer = await self._sent("POST", url, content=content, headers={"Content-Type": "application/jose+json"})
            self._keep_nonce(answer)
            if answer.is_success:
                return answer
            error = self._error(answer)
            if error.kind != "badNonce":
                raise error
        raise AcmeAway(f"{self.host}: the CA rejected {_NONCE_ATTEMPTS} nonces in a row")

    async def _nonce(self) -> str:
        if not self._nonces:
            answer = await self._sent("HEAD", (await self._find()).new_nonce)
            self._keep_nonce(answer)
            if not self._nonces:
                raise AcmeAway(f"{self.host}: the CA sent no nonce", retry_after_s=parse_retry_after_s(answer))
        return self._nonces.pop()

    def _keep_nonce(self, answer: httpx2.Response) -> None:
        if nonce := answer.headers.get("replay-nonce"):
            self._nonces.append(nonce)

    async def _sent(self, method: str, url: str, **options: Any) -> httpx2.Response:
        """Raises AcmeUnreachable if the server does not answer several times."""
        for pause_s in (*_AWAY_PAUSES_S, None):
            try:
                answer = await self._http.request(method, url, **options)
                reason = _reason(answer)
            except REQUEST_ERRORS as error:
                answer, reason = None, describe_error(error)
            if answer is not None and answer.status_code < 500:
                return answer
            asked_s = 0.0 if answer is None else parse_retry_after_s(answer)
            if pause_s is None or asked_s > _LONGEST_AWAY_S:
                break
            await trio.sleep(max(pause_s, asked_s))
        raise AcmeUnreachable(f"{self.host}: {reason}", retry_after_s=asked_s)

    def _error(self, answer: httpx2.Response) -> AcmeError:
        kind, pause_s = _problem(answer).kind, parse_retry_after_s(answer)
        # An error without a kind may be a proxy's.
        is_final = answer.status_code == 404 or (bool(kind) and answer.status_code != 429)
        return AcmeError(f"{self.host}: {_reason(answer)}", kind, pause_s, is_final=is_final)

    def _location(self, answer: httpx2.Response) -> str:
        if "location" not in answer.headers:
            raise AcmeError(f"{self.host}: not an ACME server: its response has no Location")
        return str(answer.headers["location"])

    def _decoded(self, answer: httpx2.Response, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(answer.content, type=kind)
        except msgspec.MsgspecError as error:
            raise AcmeError(f"{self.host}: not an ACME server: {error}") from None

    # -- signatures

    @property
    def jwk(self) -> dict[str, str]:
        """The account's public key."""
        numbers = self.key.public_key().public_numbers()
        x, y = (number.to_bytes(_NUMBER_BYTES, "big") for number in (numbers.x, numbers.y))
        return {"kty": "EC", "crv": "P-256", "x": _text(x), "y": _text(y)}

    def _signature(self, data: bytes) -> bytes:
        numbers = decode_dss_signature(self.key.sign(data, ec.ECDSA(hashes.SHA256())))
        return b"".join(number.to_bytes(_NUMBER_BYTES, "big") for number in numbers)

    def _bound_to(self, external: ExternalAccount, url: str) -> Any:
        header = {"alg": "HS256", "kid": external.id, "url": url}
        payload = msgspec.json.encode(self.jwk)
        return msgspec.json.decode(
            _signed(header, payload, lambda data: hmac.digest(external.key, data, hashlib.sha256))
        )


def renewal_name(certificate: x509.Certificate) -> str:
    """The name of a certificate at its ACME server (RFC 9773, section 4.1); "" if it has none."""
    try:
        issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    number = certificate.serial_number
    serial = number.to_bytes(number.bit_length() // 8 + 1, "big")
    return f"{_text(issuer)}.{_text(serial)}" if issuer else ""


def _signed(header: Mapping[str, Any], payload: bytes, sign: Any) -> bytes:
    protected, text = _text(msgspec.json.encode(header)), _text(payload)
    signature = sign(f"{protected}.{text}".encode())
    return msgspec.json.encode({"protected": protected, "payload": text, "signature": _text(signature)})


def _problem(answer: httpx2.Response) -> Problem:
    try:
        return msgspec.json.decode(answer.content, type=Problem)
    except msgspec.MsgspecError:
        return Problem()


def _reason(answer: httpx2.Response) -> str:
    """In the words of the server, if it has any."""
    return str(_problem(answer)) or f"it responded with {answer.status_code}"


def _contact(email: str) -> list[str]:
    return [f"mailto:{email}"] if email else []


def _text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
