"""Drives one ACME order to completion, resuming from whatever status the order has."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hivemind.certificates.acme import AcmeAway, AcmeClient, AcmeError, Authorization, Challenge, Order, ProblemDocument
from hivemind.certificates.cluster_signed import to_x509_subject_alt_name
from hivemind.certificates.dns_challenge_webhook import DnsChallengeProvider

log = structlog.get_logger()

DECISION_TIMEOUT_S = 120.0
"""The timeout for a validation or an issuance. CAs usually decide within seconds."""
HTTP, DNS = "http-01", "dns-01"


class PlacedOrder:
    """An order that an ACME server has accepted.

    Args:
        url: the order's URL.
        key: the private key of the certificate.
        dns: sets the records of DNS-01 challenges. None disables DNS-01.
        prepare_http: waits until the nodes serve the HTTP-01 challenge. None disables HTTP-01. If both are enabled,
            HTTP-01 is the fallback for domains whose record cannot be set, such as those at another DNS provider.
    """

    def __init__(
        self,
        client: AcmeClient,
        url: str,
        key: ec.EllipticCurvePrivateKey,
        dns: DnsChallengeProvider | None,
        prepare_http: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self._client = client
        self._url = url
        self._key = key
        self._dns = dns
        self._prepare_http = prepare_http

    async def complete_and_fetch_chain(self, domain: str) -> str:
        """Complete the order, and return the certificate chain in PEM. Raises AcmeError."""
        client, order = self._client, await self._client.get(self._url, Order)
        if order.status == "pending":
            for url in order.authorizations:
                await self._complete_authorization(url)
            order = await client.poll_until_settled(
                self._url, Order, unsettled=("pending",), timeout_s=DECISION_TIMEOUT_S
            )
        if order.status == "ready":
            await client.finalize(order, make_signing_request(self._key, domain))
        if order.status in ("ready", "processing"):
            unsettled = ("ready", "processing")
            order = await client.poll_until_settled(self._url, Order, unsettled=unsettled, timeout_s=DECISION_TIMEOUT_S)
        if order.status != "valid" or order.certificate is None:
            raise self._make_final_error(order.error, f"the order is {order.status}")
        try:
            return await client.download_certificate(order.certificate)
        except AcmeError as error:
            # Treat this as temporary to keep the order: the certificate exists, and counts against the server's rate
            # limits.
            raise AcmeAway(str(error), retry_after_s=error.retry_after_s) from error

    async def _complete_authorization(self, url: str) -> None:
        found = await self._client.get(url, Authorization)
        if found.status != "pending":
            self._require_valid_authorization(found)
        elif self._dns is None:
            await self._prove_by_http(url, found)
        else:
            await self._prove_by_dns(url, found, self._dns)

    async def _prove_by_dns(self, url: str, authorization: Authorization, dns: DnsChallengeProvider) -> None:
        async with AsyncExitStack() as records:
            try:
                challenge = choose_challenge(authorization, by_dns=True)
                answer = self._client.key_authorization(challenge.token)
                await records.enter_async_context(dns.publish_challenge_record(authorization.identifier.value, answer))
            except AcmeError as error:
                if self._prepare_http is None:
                    raise
                reason = str(error)
            else:
                await self._complete_challenge(url, challenge)
                return
        log.info("certificate_tries_http", domain=authorization.identifier.value, reason=reason)
        try:
            await self._prove_by_http(url, authorization)
        except AcmeError as error:
            error.args = (f"by DNS: {reason}; by HTTP: {error}",)
            raise

    async def _prove_by_http(self, url: str, authorization: Authorization) -> None:
        assert self._prepare_http is not None
        challenge = choose_challenge(authorization, by_dns=False)
        await self._prepare_http()
        await self._complete_challenge(url, challenge)

    async def _complete_challenge(self, url: str, challenge: Challenge) -> None:
        """Ask the server to validate `challenge` of the authorization at `url`, and wait for the result.

        Raises AcmeError if the validation fails.
        """
        # RFC 8555, section 8.2: a challenge that has failed so far is tried again on request.
        if challenge.status == "pending" or challenge.error is not None:
            try:
                await self._client.request_validation(challenge)
            except AcmeError as error:
                # The server may have started on an earlier request since the challenge was read, and some servers then
                # reject this one.
                if error.kind != "malformed" or challenge in (await self._client.get(url, Authorization)).challenges:
                    raise
        self._require_valid_authorization(
            await self._client.poll_until_settled(
                url, Authorization, unsettled=("pending",), timeout_s=DECISION_TIMEOUT_S
            )
        )

    def _require_valid_authorization(self, authorization: Authorization) -> None:
        if authorization.status != "valid":
            raise self._make_final_error(authorization.error, f"the authorization is {authorization.status}")

    def _make_final_error(self, problem: ProblemDocument | None, otherwise: str) -> AcmeError:
        reason = otherwise if problem is None else str(problem)
        return AcmeError(f"{self._client.host}: {reason}", "" if problem is None else problem.kind, is_final=True)


def choose_challenge(authorization: Authorization, *, by_dns: bool) -> Challenge:
    """Return the authorization's DNS-01 or HTTP-01 challenge. Raises AcmeError if the server does not offer it."""
    kind = DNS if by_dns else HTTP
    challenge = next((one for one in authorization.challenges if one.type == kind), None)
    if challenge is not None:
        return challenge
    offered = ", ".join(one.type for one in authorization.challenges)
    raise AcmeError(
        f"expected the server to offer {kind}, got {offered}; `domains.dns_provider` allows {DNS}", is_final=True
    )


async def fetch_challenge_responses(client: AcmeClient, order: Order) -> dict[str, str]:
    """Return the responses to the order's HTTP-01 challenges, keyed by token."""
    found = [await client.get(url, Authorization) for url in order.authorizations]
    tokens = [one.token for authorization in found for one in authorization.challenges if one.type == HTTP]
    return {token: client.key_authorization(token) for token in tokens}


def make_signing_request(key: ec.EllipticCurvePrivateKey, domain: str) -> bytes:
    """Return a certificate signing request for `domain`, in DER."""
    names = x509.SubjectAlternativeName([to_x509_subject_alt_name(domain)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    request = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.DER)
