"""The audit log: records of users' requests and their outcomes."""

from msgspec import Struct

MAX_AUDIT_RECORDS = 10_000
"""The number of audit records that are kept. They take about 3 MB of the state."""
AUDIT_EXPORT = "audit"


class AuditNote(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The audit data for one user request.

    Attributes:
        outcome: ``done``, or an error code that `message` explains.
        key_id: the request's API key, or "". `key_name` is the key's name, which stays here after the key is deleted.
        login: how the user authenticated, if not with an API key: ``password``, ``totp`` or ``recovery-code`` (the
            latter two together with the password), ``provider:NAME``, ``basic`` for a password in the request itself,
            or ``run:PIPELINE``.
        session_id: the id of the login's token or of the pipeline run, or "" if there is neither.
        objects: what the request wrote or tried to write, such as ``create job shop/report``.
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
    """A stored audit record. `number` counts all records ever made, and `index` is the Raft log index."""

    number: int
    index: int


class ExportMark(Struct, frozen=True, kw_only=True):
    """The position up to which the audit log has been exported to the log destination.

    Attributes:
        name: always `AUDIT_EXPORT`.
        number: the number of the last record that no longer needs to be sent.
        begin_s: when the destination was configured (Unix time). Earlier records are not sent to it.
    """

    name: str
    number: int
    begin_s: float
