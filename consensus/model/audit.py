"""The audit log: requests by users, and their outcomes."""

from __future__ import annotations

from msgspec import Struct

REMEMBERED = 10_000
"""The number of records that are kept, which take about 3 MB of the state."""
AUDIT_EXPORT = "audit"


class AuditNote(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request by a user.

    Attributes:
        outcome: ``done`` or an error code, which `message` explains.
        key_id: the API key of the request, or ""; `key_name` is its name, which outlasts the key here.
        login: how the user proved who they are, if not by a key: ``password``, ``totp`` or ``recovery-code`` (each with
            the password), ``provider:NAME``, ``basic`` for a password in the request itself, or ``run:PIPELINE``.
        session_id: the id of the login's token, or of the pipeline's run; "" if there is neither.
        objects: what the request has written, or has tried to, such as ``create job shop/report``.
    """

    time_s: float
    user_id: str
    address: str
    action: str
    target: str = ""
    outcome: str = "done"
    message: str = ""
    key_id: str = ""
    key_name: str = ""
    login: str = ""
    session_id: str = ""
    objects: tuple[str, ...] = ()


class AuditRecord(AuditNote, frozen=True, kw_only=True, omit_defaults=True):
    """A stored audit note. `number` counts all records ever made, and `index` is that of the log entry."""

    number: int
    index: int


class ExportMark(Struct, frozen=True, kw_only=True):
    """How far the target of the logs has the audit log.

    Attributes:
        name: `AUDIT_EXPORT`.
        number: the last record that needs no sending.
        begin_s: when the target was set (Unix time); earlier records are not sent to it.
    """

    name: str
    number: int
    begin_s: float
