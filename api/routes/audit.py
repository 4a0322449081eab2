"""API route that lists the audit log, newest entries first."""

from msgspec import Struct

from api.dispatch.resource_routes import make_list_route
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from consensus.authorization.access import Access
from consensus.encoding.timestamp import format_utc
from consensus.model.audit import AuditRecord
from consensus.model.sizes_and_durations import is_unsigned_integer


class AuditItem(Struct, frozen=True, kw_only=True):
    """An entry in the audit log.

    Attributes:
        id: the entry's number. Numbers are consecutive and never reused.
        outcome: ``done``, or the error code.
        key_id: the ID of the request's API key, whose name is `key_name`. Both are empty for a login token or a
            password.
        login: how the user logged in: ``password``, ``totp``, ``recovery-code`` or ``provider:NAME``; ``basic`` for a
            password in the request itself, ``run:PIPELINE`` for a pipeline run; empty for an API key.
        session_id: an ID shared by a login and all requests with its token; for a pipeline run, the run's ID.
        objects: the objects that the request wrote or tried to write, such as ``create job shop/report``.
    """

    id: int
    timestamp: str
    user_id: str
    address: str
    action: str
    target: str
    outcome: str
    message: str
    index: int
    key_id: str
    key_name: str
    login: str
    session_id: str
    objects: list[str] = []


def make_audit_item(record: AuditRecord) -> AuditItem:
    return AuditItem(
        id=record.number,
        timestamp=format_utc(record.time_s),
        user_id=record.user_id,
        address=record.address,
        action=record.action,
        target=record.target,
        outcome=record.outcome,
        message=record.message,
        index=record.index,
        key_id=record.key_id,
        key_name=record.key_name,
        login=record.login,
        session_id=record.session_id,
        objects=list(record.objects),
    )


AUDIT_RECORD = ResourceType(
    name="AuditRecord",
    plural="audit",
    permission="audit:read",
    has=lambda state, key: is_unsigned_integer(key) and int(key) in state.audit,
    order=lambda state: map(str, sorted(state.audit, reverse=True)),
    item=lambda context, key: make_audit_item(context.state.audit[int(key)]),
    listing=ListEndpointSpec("records", AuditItem, {"user": "user_id"}),
    access=Access.ADMIN,
)


ROUTES = (make_list_route(AUDIT_RECORD, "/audit", "audit.list_records", "List the audit log."),)
RESOURCE_TYPES = (AUDIT_RECORD,)
