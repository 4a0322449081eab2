"""Certificates of domains: uploaded by users, or obtained by the leader for the routes of apps.

Private keys are sealed like the values of secrets (`consensus/model/secret.py`), before they enter the state.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from consensus.model.namespace import DEFAULT

Source = Literal["uploaded", "acme", "cluster"]


class CertificateUnavailable(Exception):
    """A certificate cannot be used on this node. The text names the reason, never a key."""


class PemBundle(Struct, frozen=True, kw_only=True):
    """What a TLS server needs: the chain with its own certificate first, and the private key, which is in memory only.

    Attributes:
        chain, key: PEM. The key has no passphrase.
    """

    chain: str
    key: str

    def __repr__(self) -> str:
        return "PemBundle(…)"


_SKEW_S = 60.0
"""So much the clock of an issuer may be ahead."""


class IssuedCertificate(Struct, frozen=True, kw_only=True):
    """A certificate with its sealed private key.

    Attributes:
        chain: PEM, with the server's own certificate first.
        domains: the names for which it is valid, such as ``shop.example.com`` and ``*.example.com``.
        key: the private key, sealed with the data key `data_key`.
        issuer: the name of who signed it.
        remark: what may keep clients from trusting it; "" if nothing is known.
    """

    chain: str
    domains: tuple[str, ...]
    key: bytes
    data_key: str
    not_before_s: float
    not_after_s: float
    issuer: str
    remark: str = ""

    def is_early(self, now_s: float) -> bool:
        """Return whether clients refuse it because it begins later, as if a clock that was ahead has signed it."""
        return self.not_before_s > now_s + _SKEW_S

    @property
    def renewal_s(self) -> float:
        """When to renew it, in Unix seconds: after two thirds of its lifetime."""
        return self.not_before_s + (self.not_after_s - self.not_before_s) * 2 / 3


class CertificateOrder(Struct, frozen=True, kw_only=True):
    """An order at an ACME server, which a new leader continues.

    Attributes:
        url: of the order.
        directory: of the server.
        key: the private key of the certificate, sealed with the data key `data_key`.
        answers: token → what every node answers at ``/.well-known/acme-challenge/TOKEN``.
    """

    url: str
    directory: str
    key: bytes
    data_key: str
    answers: dict[str, str]


class FailedOrder(Struct, frozen=True, kw_only=True):
    """Why the last attempts to obtain a certificate have failed.

    Attributes:
        reason: in the words of the ACME server, if it refused.
        attempts: how many have failed in a row.
        retry_at_s: when the leader tries again.
    """

    reason: str
    attempts: int
    at_s: float
    retry_at_s: float


class Certificate(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A certificate that routes use by its name, or that `tls: auto` stands for.

    Attributes:
        source: `acme` and `cluster` for those that the leader obtains and renews.
        issued: None while there is none yet.
        order: the order under way.
        failure: None after a success.
        renewal_asked: whether a user asks for a new certificate before the old one needs it.
        updated_at_s: when `issued` was changed last.
        directory: of the ACME server that has issued it; "" for other sources, and before feature level 4.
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

    @property
    def data_keys(self) -> tuple[str, ...]:
        """The ids of the keys that seal its private keys."""
        return tuple(part.data_key for part in (self.issued, self.order) if part is not None)


class AcmeAccount(Struct, frozen=True, kw_only=True):
    """The cluster's account at an ACME server.

    Attributes:
        directory: of the server.
        url: of the account.
        key: its private key, sealed with the data key `data_key`.
        email: the address that the server knows; "" if none.
    """

    directory: str
    url: str
    key: bytes
    data_key: str
    email: str = ""
