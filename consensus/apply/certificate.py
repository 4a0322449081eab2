"""Applies commands for TLS certificates: uploads, renewals, and the leader's ACME orders."""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import (
    CreateCertificate,
    DeleteCertificate,
    IssueCertificate,
    RecordAcmeAccount,
    RenewCertificate,
    ReplaceCertificate,
    ReportOrder,
    RequestCertificate,
)
from consensus.model.certificate import Certificate, FailedOrder, IssuedCertificate
from consensus.model.event import EventType
from consensus.model.namespace import format_for_url, strip_namespace
from consensus.model.secret import DataKey
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.network.certificates import list_apps_needing_certificate
from consensus.store.name_resolution import find_or_make_row_key


def create(draft: Draft, command: CreateCertificate) -> AnyOutcome:
    row, known = command.row, draft.state.certificates.get(command.row.name)
    if known is not None and known.source == "uploaded":
        return conflict(
            f"certificate {strip_namespace(row.name)!r} already exists; PUT"
            f" /certificates/{format_for_url(row.name)} replaces it"
        )
    issued = row.issued
    assert issued is not None
    _store_issued_certificate(draft, replace(row, created_at_s=draft.time_s), issued, command.data_key)
    return Done()


def replace_uploaded_certificate(draft: Draft, command: ReplaceCertificate) -> AnyOutcome:
    row = draft.state.certificates.get(command.name)
    if row is None:
        return not_found("certificate", command.name)
    if row.source != "uploaded":
        return conflict(
            f"certificate {strip_namespace(row.name)!r} is renewed by the cluster; POST /certificates replaces it"
        )
    _store_issued_certificate(draft, row, command.issued, command.data_key)
    return Done()


def _store_issued_certificate(draft: Draft, row: Certificate, issued: IssuedCertificate, data_key: DataKey) -> None:
    _store_encryption_key_if_new(draft, data_key)
    draft.put(replace(row, issued=issued, updated_at_s=draft.time_s))
    _emit_certificate_event(draft, EventType.CERTIFICATE_ISSUED, row, source=row.source, domains=list(issued.domains))


def _store_encryption_key_if_new(draft: Draft, data_key: DataKey) -> None:
    if data_key.id not in draft.state.data_keys:
        draft.put(data_key)


def _emit_certificate_event(draft: Draft, kind: EventType, row: Certificate, **data: object) -> None:
    draft.emit_event(kind, [f"certificate/{row.name}"], name=strip_namespace(row.name), **data)


def delete(draft: Draft, command: DeleteCertificate) -> AnyOutcome:
    row = draft.state.certificates.get(command.name)
    if row is None:
        return not_found("certificate", command.name)
    apps = list_apps_needing_certificate(draft.state, row)
    if apps:
        return conflict(f"certificate {strip_namespace(row.name)!r} is used by {', '.join(apps)}")
    draft.delete(Certificate, row.name)
    _emit_certificate_event(draft, EventType.CERTIFICATE_DELETED, row)
    return Done()


def request_renewal(draft: Draft, command: RenewCertificate) -> AnyOutcome:
    row = draft.state.certificates.get(command.name)
    if row is None:
        return not_found("certificate", command.name)
    if row.source == "uploaded":
        return conflict(
            f"certificate {strip_namespace(row.name)!r} was uploaded; PUT"
            f" /certificates/{format_for_url(row.name)} replaces it"
        )
    draft.put(replace(row, renewal_asked=True, failure=None))
    return Done()


def cancel_backoffs(draft: Draft) -> None:
    """Cancel the backoff of all failed certificate orders, so that the leader retries them immediately."""
    for _, row in sorted(draft.state.certificates.items()):
        if row.failure is not None and row.failure.retry_at_s > draft.time_s:
            draft.put(replace(row, failure=replace(row.failure, retry_at_s=draft.time_s)))


# -- Commands proposed by the leader


def request_certificate(draft: Draft, command: RequestCertificate) -> AnyOutcome:
    key = find_or_make_row_key(make_namespace_lookup(draft.state, "certificates"), command.namespace, command.domain)
    if key in draft.state.certificates:
        return conflict(f"certificate {key!r} already exists")
    draft.put(
        Certificate(
            name=key,
            namespace=command.namespace,
            source=command.source,
            created_at_s=draft.time_s,
            updated_at_s=draft.time_s,
        )
    )
    return Done()


def _find_managed_certificate(draft: Draft, name: str) -> Certificate | Refusal:
    """Return the certificate that the leader is ordering, or a refusal if a user deleted or replaced it."""
    row = draft.state.certificates.get(name)
    if row is None:
        return not_found("certificate", name)
    return conflict(f"certificate {name!r} was uploaded meanwhile") if row.source == "uploaded" else row


def record_acme_order_status(draft: Draft, command: ReportOrder) -> AnyOutcome:
    row = _find_managed_certificate(draft, command.name)
    if isinstance(row, Refusal):
        return row
    if command.data_key is not None:
        _store_encryption_key_if_new(draft, command.data_key)
    failure = row.failure
    if command.failure:
        failure = FailedOrder(
            reason=command.failure,
            attempts=1 if failure is None else failure.attempts + 1,
            at_s=draft.time_s,
            retry_at_s=command.retry_at_s,
        )
        _emit_certificate_event(draft, EventType.CERTIFICATE_FAILED, row, reason=command.failure)
    draft.put(replace(row, order=command.order, failure=failure))
    return Done()


def record_issued_certificate(draft: Draft, command: IssueCertificate) -> AnyOutcome:
    row = _find_managed_certificate(draft, command.name)
    if isinstance(row, Refusal):
        return row
    row = replace(
        row, source=command.source, directory=command.directory, order=None, failure=None, renewal_asked=False
    )
    _store_issued_certificate(draft, row, command.issued, command.data_key)
    return Done()


def record_acme_account(draft: Draft, command: RecordAcmeAccount) -> AnyOutcome:
    _store_encryption_key_if_new(draft, command.data_key)
    draft.put(command.row)
    return Done()
