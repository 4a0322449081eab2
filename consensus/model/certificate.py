"""TLS certificates for domains, either uploaded by users or obtained by the leader for apps' routes.

Private keys are encrypted like secret values (`consensus/model/secret.py`) before they enter the replicated state.
"""

from typing import Literal

from msgspec import Struct

from consensus.model.namespace import DEFAULT

Source = Literal["uploaded", "acme", "cluster"]


class CertificateUnavailable(Exception):
    """A certificate cannot be used on this node. The message gives the reason, and never contains a key."""


class PemBundle(Struct, frozen=True, kw_only=True):
    """A certificate chain and its decrypted private key, for a TLS server. The key is kept only in memory.

    Attributes:
        chain, key: in PEM format. The chain starts with the server's certificate. The key has no passphrase.
    """

    chain: str
    key: str

    def __repr__(self) -> str:
        return "PemBundle(…)"


_SKEW_S = 60.0
"""The tolerated clock skew: how far an issuer's clock may be ahead."""


class IssuedCertificate(Struct, frozen=True, kw_only=True):
    """A certificate with its encrypted private key.

    Attributes:
        chain: PEM, with the server's own certificate first.
        domains: the names for which it is valid, such as ``shop.example.com`` and ``*.example.com``.
        key: the private key, encrypted with the data key `data_key`.
        issuer: the name of the issuer.
        remark: a reason why clients may not trust the certificate; "" if none is known.
    """

    chain: str
    domains: tuple[str, ...]
    key: bytes
    data_key: str
    not_before_s: float
    not_after_s: float
    issuer: str
    remark: str = ""

    def is_not_yet_valid(self, now_s: float) -> bool:
        """Return whether the certificate is not yet valid, so that clients reject it.

        This happens if the issuer's clock was ahead.
        """
        return self.not_before_s > now_s + _SKEW_S

    @property
    def renewal_due_at_s(self) -> float:
        """When to renew it, in Unix seconds: after two thirds of its lifetime."""
        return self.not_before_s + (self.not_after_s - self.not_before_s) * 2 / 3


class CertificateOrder(Struct, frozen=True, kw_only=True):
    """An ACME certificate order in progress, stored so that a new leader can continue it.

    Attributes:
        url: the URL of the order.
        directory: the directory URL of the ACME server.
        key: the private key of the certificate, encrypted with the data key `data_key`.
        answers: by token, the challenge response that every node serves at ``/.well-known/acme-challenge/TOKEN``.
    """

    url: str
    directory: str
    key: bytes
    data_key: str
    answers: dict[str, str]


class FailedOrder(Struct, frozen=True, kw_only=True):
    """The most recent failure to obtain a certificate.

    Attributes:
        reason: the error message; it comes from the ACME server if that rejected the order.
        attempts: the number of consecutive failures.
        retry_at_s: when the leader tries again.
    """

    reason: str
    attempts: int
    at_s: float
    retry_at_s: float


class Certificate(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A certificate that routes refer to by name, or that was obtained for `tls: auto`.

    Attributes:
        source: `uploaded`, or `acme` or `cluster` for certificates that the leader obtains and renews.
        issued: the current certificate; None until one is issued.
        order: the ACME order in progress.
        failure: the last failure; None after a success.
        renewal_asked: whether a user has requested an early renewal.
        updated_at_s: when `issued` last changed.
        directory: the directory URL of the issuing ACME server; "" for other sources, and before feature level 4.
        release: the Helm release that uploaded it, or "" if none did; None if that was not recorded, as below feature
            level 9.
    """

    name: str
    namespace: str = DEFAULT
    source: Source = "uploaded"
    issued: IssuedCertificate | None = None
    order: CertificateOrder | None = None
    failure: FailedOrder | None = None
    renewal_asked: bool = False
    created_at_s: float
    updated_at_s: float
    directory: str = ""
    release: str | None = None

    @property
    def data_keys(self) -> tuple[str, ...]:
        """The IDs of the data keys that encrypt this certificate's private keys."""
        return tuple(part.data_key for part in (self.issued, self.order) if part is not None)


class AcmeAccount(Struct, frozen=True, kw_only=True):
    """The cluster's account at an ACME server.

    Attributes:
        directory: the directory URL of the server.
        url: the URL of the account.
        key: the account's private key, encrypted with the data key `data_key`.
        email: the contact address registered with the server; "" if none.
    """

    directory: str
    url: str
    key: bytes
    data_key: str
    email: str = ""
