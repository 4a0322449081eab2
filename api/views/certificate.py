"""API views of TLS certificates. Private keys are never included."""

from typing import Literal

from msgspec import Struct

from api.views.container import format_optional_time
from consensus.encoding.timestamp import format_utc
from consensus.model.certificate import Certificate, Source
from consensus.model.namespace import strip_namespace

Status = Literal["valid", "expired", "pending"]


class CertificateItem(Struct, frozen=True, kw_only=True):
    """A TLS certificate.

    Attributes:
        domains: the names for which it is valid.
        source: `uploaded`, `acme` (issued by an ACME server), or `cluster` (issued by the cluster itself).
        status: `pending` until the certificate has been issued and its validity period has begun.
        reason: the ACME server's explanation of why it was not issued or renewed, or else why clients may not trust it.
            Empty if there is no problem.
        expires_at: null until the certificate has been issued.
        renews_at: when the cluster will renew it, or retry after a failure. Null for uploaded certificates.
    """

    id: str
    name: str
    namespace: str
    domains: list[str]
    source: Source
    status: Status
    reason: str
    issuer: str | None
    expires_at: str | None
    renews_at: str | None
    created_at: str
    updated_at: str


class CertificateDetail(CertificateItem, frozen=True, kw_only=True):
    """A certificate and its chain in PEM. No operation returns a private key."""

    chain: str


def _collect_view_fields(row: Certificate, now_s: float) -> dict[str, object]:
    issued = row.issued
    status, reason = _compute_status_and_reason(row, now_s)
    return {
        "id": strip_namespace(row.name),
        "name": strip_namespace(row.name),
        "namespace": row.namespace,
        "domains": [strip_namespace(row.name)] if issued is None else list(issued.domains),
        "source": row.source,
        "status": status,
        "reason": reason,
        "issuer": None if issued is None else issued.issuer,
        "expires_at": format_optional_time(None if issued is None else issued.not_after_s),
        "renews_at": format_optional_time(None if row.source == "uploaded" else _find_next_renewal_s(row)),
        "created_at": format_utc(row.created_at_s),
        "updated_at": format_utc(row.updated_at_s),
    }


def _compute_status_and_reason(row: Certificate, now_s: float) -> tuple[Status, str]:
    issued, reason = row.issued, "" if row.failure is None else row.failure.reason
    if issued is None:
        return "pending", reason or "it is being obtained"
    if issued.not_after_s <= now_s:
        return "expired", reason or f"it expired on {format_utc(issued.not_after_s)[:10]}"
    if issued.is_not_yet_valid(now_s):
        return "pending", reason or f"it is valid only from {format_utc(issued.not_before_s)}"
    return "valid", reason or issued.remark


def _find_next_renewal_s(row: Certificate) -> float | None:
    if row.failure is not None:
        return row.failure.retry_at_s
    return None if row.issued is None else row.issued.renewal_due_at_s


def make_certificate_item(row: Certificate, now_s: float) -> CertificateItem:
    return CertificateItem(**_collect_view_fields(row, now_s))  # type: ignore[arg-type]


def make_certificate_detail(row: Certificate, now_s: float) -> CertificateDetail:
    chain = "" if row.issued is None else row.issued.chain
    return CertificateDetail(**_collect_view_fields(row, now_s), chain=chain)  # type: ignore[arg-type]
