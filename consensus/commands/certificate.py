"""Raft commands that manage TLS certificates for domains."""

from consensus.commands.base import Command
from consensus.model.certificate import AcmeAccount, Certificate, CertificateOrder, IssuedCertificate, Source
from consensus.model.secret import DataKey


class CreateCertificate(Command, frozen=True):
    """Store an uploaded certificate, replacing any that the leader has obtained under the same name.

    Attributes:
        data_key: the key that encrypts the certificate's private key. The state already has it, unless this is its
            first use.
    """

    row: Certificate
    data_key: DataKey


class ReplaceCertificate(Command, frozen=True):
    """Replace the contents of an uploaded certificate. `data_key` is as in `CreateCertificate`."""

    name: str
    issued: IssuedCertificate
    data_key: DataKey


class DeleteCertificate(Command, frozen=True):
    """Delete a certificate that no route refers to."""

    name: str


class RenewCertificate(Command, frozen=True):
    """Ask the leader to obtain a new certificate now, even if the last attempt failed."""

    name: str


class RequestCertificate(Command, frozen=True):
    """Record that the apps in `namespace` need a new certificate for `domain`. Proposed by the leader."""

    domain: str
    namespace: str
    source: Source


class ReportOrder(Command, frozen=True):
    """Record the ACME order in progress for a certificate. Proposed by the leader.

    `order` is None if the order has ended without a certificate.

    Attributes:
        failure: why an attempt failed, or "". The order may continue nevertheless.
        retry_at_s: when the leader will try again.
        data_key: as in `CreateCertificate`, for the private key of a new order.
    """

    name: str
    order: CertificateOrder | None = None
    failure: str = ""
    retry_at_s: float = 0.0
    data_key: DataKey | None = None


class IssueCertificate(Command, frozen=True):
    """Store a certificate that the leader has obtained.

    Attributes:
        data_key: as in `CreateCertificate`.
        directory: the directory URL of the ACME server that issued the certificate.
    """

    name: str
    source: Source
    issued: IssuedCertificate
    data_key: DataKey
    directory: str = ""


class RecordAcmeAccount(Command, frozen=True):
    """Store the account at an ACME server, replacing any earlier account there. Proposed by the leader."""

    row: AcmeAccount
    data_key: DataKey
