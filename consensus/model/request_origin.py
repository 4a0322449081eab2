"""Metadata about the API request behind a Raft command: user, preconditions and idempotency key."""

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.namespace import Reach
from consensus.outcomes import AnyOutcome

ONCE_TTL_S = 24 * 3600.0


class Once(Struct, frozen=True, omit_defaults=True):
    """A client's Idempotency-Key, and a fingerprint of the request that carried it.

    `context` holds the data that the API needs to rebuild the response, encrypted with the key that all cluster members
    share.
    """

    key: str
    fingerprint: str
    context: bytes = b""


class Guard(Struct, frozen=True):
    """A precondition from an If-Match header: the command is refused unless the row has this digest.

    The digest `*` matches any existing row. Digests are computed in consensus/encoding/row_digest.py.
    """

    table: str
    key: str
    digest: str


class Origin(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The user request that caused a command.

    Attributes:
        address: the client's address.
        action: the operation, such as ``POST /deploy``.
        target: the path of the request.
        reach: for each command in the batch, the namespaces in which the user is authorized to run it, or None for all
            namespaces. Empty if the user may run every command in all namespaces.
        trace: the trace id and the request's span id in hexadecimal; "" if the request is not traced.
        key_id: the API key used for the request, or "". The command is refused if the key has since been revoked.
        credentials_version: the version of the user's credentials if the request used a token or a password, otherwise
            0. The command is refused if the version has since changed.
        login: recorded in the audit log, as are `session_id` and `objects`; see `AuditNote`.
        run_id: the pipeline run that sent the request on the user's behalf, or "". The command is refused unless
            attempt `run_attempt` of that run is still in progress, so an older run never overwrites a newer one.
        premises: the digests of the rows from which the command was computed, with "" for a missing row. The command is
            refused if any of these rows has changed.
    """

    user_id: str
    address: str
    action: str
    target: str = ""
    once: Once | None = None
    guard: Guard | None = None
    reach: tuple[Reach | None, ...] = ()
    trace: str = ""
    key_id: str = ""
    credentials_version: int = 0
    login: str = ""
    session_id: str = ""
    run_id: str = ""
    run_attempt: int = 0
    objects: tuple[str, ...] = ()
    premises: tuple[Guard, ...] = ()


class OnceRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stored outcome of a request with an Idempotency-Key.

    A repeated request gets the same response and has no further effect.
    """

    key: str
    fingerprint: str
    outcome: AnyOutcome
    time_s: float
    context: bytes = b""


class StoredResponse(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stored response to a request with an Idempotency-Key, or a claim that the request is in progress.

    Attributes:
        sealed: the request's context and response, encrypted with the key that all cluster members share.
        node_id: together with `boot_id`, identifies the daemon that is running the request; "" once there is a
            response.
    """

    key: str
    time_s: float
    sealed: bytes
    node_id: str = ""
    boot_id: str = ""

    @property
    def is_claim(self) -> bool:
        return bool(self.node_id)


def scope_idempotency_key(user_id: str, key: str) -> str:
    """Prefix an idempotency key with the user id, so that equal keys of different users do not collide."""
    return f"{user_id}/{key}"


def find_unexpired_record[R: (OnceRecord, StoredResponse)](rows: Mapping[str, R], key: str, now_s: float) -> R | None:
    row = rows.get(key)
    return None if row is None or row.time_s <= now_s - ONCE_TTL_S else row
