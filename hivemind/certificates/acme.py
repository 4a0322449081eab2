"""An ACME (RFC 8555) client: signed requests, error handling, and the protocol's resource types.

The client keeps no state except nonces. Orders and accounts are identified by URLs, so another node can continue with
them.
"""

import base64
import hashlib
import hmac
from collections.abc import Mapping
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit

import httpx2
import msgspec
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from msgspec import Struct

from hivemind.certificates.public_names import is_ip_address
from runtime.request_errors import REQUEST_ERRORS, describe_error, parse_retry_after_s

_ERROR = "urn:ietf:params:acme:error:"
_NONCE_ATTEMPTS = 20
"""How often to retry after a bad nonce. Servers may reject valid nonces, and some reject many when busy."""
_RETRY_DELAYS_S = (0.5, 2.0)
"""The delays between retries of a request that got no response or a server error."""
_MAX_INLINE_RETRY_AFTER_S = 10.0
"""The longest Retry-After to wait for within a request. A longer one fails the request."""
_MAX_POLL_S = 5.0
_MAX_RETRY_AFTER_S = 14 * 86_400.0
"""The cap on Retry-After values. The rate limits of Let's Encrypt span a week."""
_NUMBER_BYTES = 32
"""The size of a P-256 integer, as used in signatures and public keys."""
ACCOUNT_ERRORS = ("accountDoesNotExist", "unauthorized")
"""The ACME error types that may mean that the account no longer exists."""


class AcmeError(Exception):
    """An ACME request failed. The message is the server's own if it sent one, and never contains a key.

    Attributes:
        kind: the error type from RFC 8555, section 6.7, without its prefix, such as `rateLimited`. Empty if the server
            sent none.
        retry_after_s: the delay that the server requested before a retry.
        is_final: whether the failure is permanent, so that the order cannot continue.
    """

    def __init__(self, message: str, kind: str = "", retry_after_s: float = 0.0, *, is_final: bool = False) -> None:
        super().__init__(message)
        self.kind = kind
        self.retry_after_s = min(retry_after_s, _MAX_RETRY_AFTER_S)
        self.is_final = is_final


class AcmeAway(AcmeError):
    """A temporary failure: the server did not respond, or not in time. The order stays valid."""


class AcmeUnreachable(AcmeAway):
    """The ACME server cannot be reached at all."""


class ProblemDocument(Struct, frozen=True):
    """An error document from the server (RFC 7807)."""

    type: str = ""
    detail: str = ""
    subproblems: tuple[ProblemDocument, ...] = ()

    @property
    def kind(self) -> str:
        return self.type.removeprefix(_ERROR)

    def __str__(self) -> str:
        details = [" ".join(self.detail.split()) or self.kind, *(str(one) for one in self.subproblems)]
        return "; ".join(dict.fromkeys(text for text in details if text))


class DirectoryMeta(Struct, frozen=True):
    """The metadata of an ACME directory. `profiles` describes the certificate profiles that an order may request."""

    profiles: dict[str, Any] = {}


class Directory(Struct, frozen=True, rename="camel"):
    """An ACME directory, which lists the server's endpoints. `renewal_info` is "" if it gives no renewal advice."""

    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""
    meta: DirectoryMeta | None = None


class Account(Struct, frozen=True):
    """An ACME account. `status` is valid, deactivated or revoked."""

    status: str = "valid"


class RenewalWindow(Struct, frozen=True):
    start: datetime
    end: datetime


class RenewalInfo(Struct, frozen=True, rename="camel"):
    """The server's suggested renewal window for a certificate (RFC 9773). It is moved earlier before a revocation."""

    suggested_window: RenewalWindow


class Order(Struct, frozen=True):
    """An ACME order. `status` is pending, ready, processing, valid or invalid."""

    status: str
    authorizations: tuple[str, ...]
    finalize: str
    certificate: str | None = None
    error: ProblemDocument | None = None


class Challenge(Struct, frozen=True):
    type: str
    url: str
    status: str
    token: str = ""
    error: ProblemDocument | None = None


class Identifier(Struct, frozen=True):
    value: str


class Authorization(Struct, frozen=True):
    """An ACME authorization. `status` is pending, valid, invalid, deactivated, expired or revoked."""

    status: str
    identifier: Identifier
    challenges: tuple[Challenge, ...]
    wildcard: bool = False

    @property
    def error(self) -> ProblemDocument | None:
        return next((one.error for one in self.challenges if one.error is not None), None)

    @property
    def is_awaiting_challenge_retry(self) -> bool:
        """Whether a challenge has failed but stays pending until the client requests a retry, as step-ca does."""
        return any(one.status == "pending" and one.error is not None for one in self.challenges)


class ExternalAccount(Struct, frozen=True):
    """The credentials for external account binding (EAB), which some CAs require. `key` is never shown."""

    id: str
    key: bytes

    def __repr__(self) -> str:
        return f"ExternalAccount({self.id!r})"

    @classmethod
    def read(cls, text: str) -> ExternalAccount:
        """Parse `KEY_ID:HMAC_KEY`, where the key is in base64, as CAs display it. Raises AcmeError."""
        account, _, key = text.strip().partition(":")
        try:
            data = base64.b64decode(key.strip().replace("-", "+").replace("_", "/") + "==")
        except ValueError:
            data = b""
        if not account or not data:
            raise AcmeError("domains.acme_secret: expected `KEY_ID:HMAC_KEY`, as the CA shows them")
        return cls(account.strip(), data)


class AcmeClient:
    """A client for one ACME server and account.

    Args:
        http: an HTTP client that trusts the CA of the server's certificate.
        directory: the URL of the server's directory.
        key: the account's private key.
        account: the account's URL, or "" before `register`.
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
        """Create the account, or find the existing account with the same key. Return its URL."""
        directory = await self._get_directory()
        body: dict[str, Any] = {"termsOfServiceAgreed": True, "contact": _make_contact_list(email)}
        if external is not None:
            body["externalAccountBinding"] = self._sign_external_binding(external, directory.new_account)
        answer = await self._post(directory.new_account, body, identify=True)
        self.account = self._require_location_header(answer)
        return self.account

    async def change_email(self, email: str) -> None:
        await self._post(self.account, {"contact": _make_contact_list(email)})

    async def has_lost_account(self) -> bool:
        """Return whether the server has forgotten or deactivated the account.

        A revoked account does not count as lost.
        """
        try:
            return (await self.get(self.account, Account)).status == "deactivated"
        except AcmeError as error:
            # RFC 8555, section 7.3.6: all requests of a deactivated account are `unauthorized`.
            if error.kind not in ACCOUNT_ERRORS:
                raise
            return "revoked" not in str(error)

    async def place_order(self, domain: str, replaced: str = "", profile: str = "") -> tuple[str, Order]:
        """Place a new order for `domain`. Return its URL and the order.

        `replaced` identifies the certificate being renewed, as returned by `compute_renewal_id`.
        """
        directory = await self._get_directory()
        kind = "ip" if is_ip_address(domain) else "dns"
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
                # The replaced certificate may be from another server, or already renewed. Order without it.
                if error.kind not in ("malformed", "alreadyReplaced", "unauthorized"):
                    raise
            else:
                return self._require_location_header(answer), self._decode(answer, Order)
        answer = await self._post(directory.new_order, body)
        return self._require_location_header(answer), self._decode(answer, Order)

    async def fetch_renewal_window(self, certificate: str) -> RenewalWindow | None:
        """Return a certificate's suggested renewal window, or None if there is none.

        The certificate ID comes from `compute_renewal_id`.
        """
        directory = await self._get_directory()
        if not directory.renewal_info:
            return None
        answer = await self._send_with_retries("GET", f"{directory.renewal_info.rstrip('/')}/{certificate}")
        if answer.is_error:
            return None
        window = self._decode(answer, RenewalInfo).suggested_window
        return window if window.start.timestamp() < window.end.timestamp() else None

    async def get[T](self, url: str, kind: type[T]) -> T:
        return self._decode(await self._post(url, None), kind)

    async def request_validation(self, challenge: Challenge) -> None:
        """Tell the server that `challenge` is ready to be validated."""
        await self._post(challenge.url, {})

    async def finalize(self, order: Order, request: bytes) -> None:
        """Finalize `order`. `request` is the certificate signing request, in DER."""
        try:
            await self._post(order.finalize, {"csr": _base64url(request)})
        except AcmeError as error:
            # `orderNotReady` means that the request was retried after its first response was lost. The order's status
            # has the result.
            if error.kind != "orderNotReady":
                raise

    async def download_certificate(self, url: str) -> str:
        """Download the certificate chain, in PEM."""
        return (await self._post(url, None)).text

    async def poll_until_settled[Pending: (Order, Authorization)](
        self, url: str, kind: type[Pending], *, unsettled: tuple[str, ...], timeout_s: float
    ) -> Pending:
        """Poll the order or authorization at `url` until its status is not in `unsettled`, and return it.

        Raises:
            AcmeAway: after `timeout_s`, or if a failed challenge is waiting for a retry request. It includes the
                server's last error.
        """
        pause_s, found = 0.25, None
        with trio.move_on_after(timeout_s):
            while True:
                answer = await self._post(url, None)
                found = self._decode(answer, kind)
                if found.status not in unsettled:
                    return found
                if isinstance(found, Authorization) and found.is_awaiting_challenge_retry:
                    break
                pause_s = min(_MAX_POLL_S, 2 * pause_s)
                await trio.sleep(min(_MAX_POLL_S, max(pause_s, parse_retry_after_s(answer))))
        if found is not None and found.error is not None:
            raise AcmeAway(f"{self.host}: {found.error}")
        raise AcmeAway(f"{self.host}: validation timed out after {timeout_s:g} s")

    def key_authorization(self, token: str) -> str:
        """Return the key authorization for a challenge `token`, which proves control of the account key."""
        thumbprint = hashlib.sha256(msgspec.json.encode(dict(sorted(self.jwk.items())))).digest()
        return f"{token}.{_base64url(thumbprint)}"

    @property
    def host(self) -> str:
        """The server's hostname, for messages."""
        return urlsplit(self.directory).hostname or self.directory

    # -- requests

    async def _get_directory(self) -> Directory:
        if self._places is None:
            answer = await self._send_with_retries("GET", self.directory, follow_redirects=True)
            if answer.is_error:
                raise AcmeUnreachable(
                    f"{self.host}: {_describe_error_response(answer)}", retry_after_s=parse_retry_after_s(answer)
                )
            self._places = self._decode(answer, Directory)
        return self._places

    async def _post(self, url: str, body: Mapping[str, Any] | None, *, identify: bool = False) -> httpx2.Response:
        """Send a signed POST, retrying on bad nonces.

        A `body` of None reads the object at `url` (POST-as-GET). With `identify`, the request identifies the account by
        its public key instead of its URL.
        """
        payload = b"" if body is None else msgspec.json.encode(body)
        for _ in range(_NONCE_ATTEMPTS):
            header: dict[str, Any] = {"alg": "ES256", "nonce": await self._take_nonce(), "url": url}
            header |= {"jwk": self.jwk} if identify else {"kid": self.account}
            content = _make_jws(header, payload, self._sign)
            answer = await self._send_with_retries(
                "POST", url, content=content, headers={"Content-Type": "application/jose+json"}
            )
            self._save_response_nonce(answer)
            if answer.is_success:
                return answer
            error = self._make_error(answer)
            if error.kind != "badNonce":
                raise error
        raise AcmeAway(f"{self.host}: the CA rejected {_NONCE_ATTEMPTS} nonces in a row")

    async def _take_nonce(self) -> str:
        if not self._nonces:
            answer = await self._send_with_retries("HEAD", (await self._get_directory()).new_nonce)
            self._save_response_nonce(answer)
            if not self._nonces:
                raise AcmeAway(f"{self.host}: the CA sent no nonce", retry_after_s=parse_retry_after_s(answer))
        return self._nonces.pop()

    def _save_response_nonce(self, answer: httpx2.Response) -> None:
        if nonce := answer.headers.get("replay-nonce"):
            self._nonces.append(nonce)

    async def _send_with_retries(self, method: str, url: str, **options: Any) -> httpx2.Response:
        """Send an HTTP request, retrying on connection and server errors.

        Raises AcmeUnreachable if all attempts fail.
        """
        for pause_s in (*_RETRY_DELAYS_S, None):
            try:
                answer = await self._http.request(method, url, **options)
                reason = _describe_error_response(answer)
            except REQUEST_ERRORS as error:
                answer, reason = None, describe_error(error)
            if answer is not None and answer.status_code < 500:
                return answer
            asked_s = 0.0 if answer is None else parse_retry_after_s(answer)
            if pause_s is None or asked_s > _MAX_INLINE_RETRY_AFTER_S:
                break
            await trio.sleep(max(pause_s, asked_s))
        raise AcmeUnreachable(f"{self.host}: {reason}", retry_after_s=asked_s)

    def _make_error(self, answer: httpx2.Response) -> AcmeError:
        kind, pause_s = _parse_problem_document(answer).kind, parse_retry_after_s(answer)
        # An error without an ACME type may come from a proxy, so it is not final.
        is_final = answer.status_code == 404 or (bool(kind) and answer.status_code != 429)
        return AcmeError(f"{self.host}: {_describe_error_response(answer)}", kind, pause_s, is_final=is_final)

    def _require_location_header(self, answer: httpx2.Response) -> str:
        if "location" not in answer.headers:
            raise AcmeError(f"{self.host}: not an ACME server: its response has no Location")
        return str(answer.headers["location"])

    def _decode[T](self, answer: httpx2.Response, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(answer.content, type=kind)
        except msgspec.MsgspecError as error:
            raise AcmeError(f"{self.host}: not an ACME server: {error}") from None

    # -- signatures

    @property
    def jwk(self) -> dict[str, str]:
        """The account's public key, as a JSON Web Key."""
        numbers = self.key.public_key().public_numbers()
        x, y = (number.to_bytes(_NUMBER_BYTES, "big") for number in (numbers.x, numbers.y))
        return {"kty": "EC", "crv": "P-256", "x": _base64url(x), "y": _base64url(y)}

    def _sign(self, data: bytes) -> bytes:
        numbers = decode_dss_signature(self.key.sign(data, ec.ECDSA(hashes.SHA256())))
        return b"".join(number.to_bytes(_NUMBER_BYTES, "big") for number in numbers)

    def _sign_external_binding(self, external: ExternalAccount, url: str) -> Any:
        header = {"alg": "HS256", "kid": external.id, "url": url}
        payload = msgspec.json.encode(self.jwk)
        return msgspec.json.decode(
            _make_jws(header, payload, lambda data: hmac.digest(external.key, data, hashlib.sha256))
        )


def compute_renewal_id(certificate: x509.Certificate) -> str:
    """Return a certificate's ID for ACME renewal information (RFC 9773, section 4.1), or "" if it has none."""
    try:
        issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    number = certificate.serial_number
    serial = number.to_bytes(number.bit_length() // 8 + 1, "big")
    return f"{_base64url(issuer)}.{_base64url(serial)}" if issuer else ""


def _make_jws(header: Mapping[str, Any], payload: bytes, sign: Any) -> bytes:
    protected, text = _base64url(msgspec.json.encode(header)), _base64url(payload)
    signature = sign(f"{protected}.{text}".encode())
    return msgspec.json.encode({"protected": protected, "payload": text, "signature": _base64url(signature)})


def _parse_problem_document(answer: httpx2.Response) -> ProblemDocument:
    try:
        return msgspec.json.decode(answer.content, type=ProblemDocument)
    except msgspec.MsgspecError:
        return ProblemDocument()


def _describe_error_response(answer: httpx2.Response) -> str:
    """Describe an error response, using the server's own message if there is one."""
    return str(_parse_problem_document(answer)) or f"it responded with {answer.status_code}"


def _make_contact_list(email: str) -> list[str]:
    return [f"mailto:{email}"] if email else []


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
