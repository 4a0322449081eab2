"""The origin of a command: the user, the request, its conditions and its idempotency key."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from msgspec import Struct

from consensus.model.namespace import Reach
from consensus.outcomes import AnyOutcome

ONCE_TTL_S = 24 * 3600.0


class Once(Struct, frozen=True, omit_defaults=True):
    """A client's Idempotency-Key, and a fingerprint of the request that has it.

    `context` is what the API needs to rebuild the response, sealed with the member key.
    """

    key: str
    fingerprint: str
    context: bytes = b""


class Guard(Struct, frozen=True):
    """A client's If-Match header: the command is refused unless the row has this digest (consensus/encoding/digest.py).

    `*` matches any row, but the row must exist.
    """

    table: str
    key: str
    digest: str


class Origin(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The request of a user that led to a command.

    Attributes:
        address: the client's address.
        action: the operation, such as ``POST /deploy``.
        target: the path of the request.
        reach: for each command (a batch has several), the namespaces in which the user may do it; None for all
            namespaces. Empty if the user may do all of them in all namespaces.
        trace: the ids of the trace and of the request's span, in hexadecimal digits; "" if the request is not traced.
        key_id: the API key of the request, or "". The command is refused if the key was revoked meanwhile.
        credentials_version: the user's, if the request had a token or a password; else 0. The command is refused if the
            user has another one by now.
        login: with `session_id` and `objects`, for the audit log; see `AuditNote`.
        run_id: the run of a pipeline that sent the request for the user, or "". The command is refused unless its
            attempt `run_attempt` still goes on, so an older run never overwrites a newer one.
        premises: the rows from which the command was derived, with the digest "" for a missing one. The command is
            refused if one has changed.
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
    """The outcome of a request with an Idempotency-Key. A repeated request gets the same answer and does nothing."""

    key: str
    fingerprint: str
    outcome: AnyOutcome
    time_s: float
    context: bytes = b""


class StoredResponse(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The response to a request with an Idempotency-Key, or the claim of the daemon that is running the request.

    Attributes:
        sealed: the request's context and response, sealed with the member key.
        node_id: with `boot_id`, the daemon that holds the claim; "" in a response.
    """

    key: str
    time_s: float
    sealed: bytes
    node_id: str = ""
    boot_id: str = ""

    @property
    def is_claim(self) -> bool:
        return bool(self.node_id)


R = TypeVar("R", OnceRecord, StoredResponse)


def scope_key(user_id: str, key: str) -> str:
    """Return an idempotency key with its user, so that equal keys of different users do not collide."""
    return f"{user_id}/{key}"


def find_unexpired(rows: Mapping[str, R], key: str, now_s: float) -> R | None:
    row = rows.get(key)
    return None if row is None or row.time_s <= now_s - ONCE_TTL_S else row
