"""Maps every exception to its HTTP status and error code. No other module decides them.

ApiError
├── InvalidRequest          400 invalid_request
│   └── UnresolvedReference
├── AuthenticationFailed    401 authentication_failed
│   └── CodeRequired        401 code_required
├── PermissionDenied        403 permission_denied
├── NotFound                404 resource_not_found
├── MethodNotAllowed        405 method_not_allowed
├── RequestTimeout          408 request_timeout
├── NotAcceptable           406 not_acceptable
├── Conflict                409 resource_conflict
│   ├── Overtaken
│   ├── Blocked
│   ├── DecisionNeeded
│   ├── OtherOwnersPoint
│   └── ResponseLost        409 response_lost
├── PreconditionFailed      412 precondition_failed
├── PayloadTooLarge         413 payload_too_large
├── UnsupportedMediaType    415 unsupported_media_type
├── HeadTooLarge            431 request_head_too_large
├── RateLimited             429 rate_limit_exceeded
│   └── LockedOut
├── InternalError           500 internal_error
├── Unavailable             503 unavailable
│   └── StorageFull         503 storage_full
└── Timeout                 504 timeout
"""

import math
import secrets
from collections.abc import Callable, Mapping, Sequence

import structlog
import trio
from msgspec import Struct
lazy from werkzeug.exceptions import HTTPException

from api.deps import KeyRoundIncomplete, KeyRoundRefused, KeyUnknown
from api.interfaces.cloud_types import CloudError, CloudMissing, CloudRefusal
from api.interfaces.maintenance import LeadershipKept, LeaveRefused
from api.interfaces.next_step import NextStep
from api.interfaces.upgrade import UpgradeRefused
from consensus.encoding.expansion_limits import TooLarge
from consensus.log import errors as consensus_errors
from consensus.outcomes import Refusal, RefusalCode, refuse_feature_level
from runtime.container_access import (
    ContainerGone,
    EngineRefusal,
    FileMissing,
    GatewayError,
    ImageNotScanned,
    ScannerMissing,
)
from runtime.images.results import LoginRefused
from runtime.volumes.results import (
    ArchiveRefused,
    BackupMissing,
    BackupStoreFailed,
    PathMissing,
    PathRefused,
    VolumeError,
    VolumeNotHere,
    VolumeStorageFull,
    VolumeUnreachable,
)

log = structlog.get_logger()

STORAGE_RETRY_S = 10.0
"""Retry-After for a full disk. It is longer than the usual second, because freeing space takes a while."""

SCANNER_RETRY_S = 600.0
"""Retry-After for a missing image scanner. An operator must install it, so clients should not retry automatically."""


class ApiError(Exception):
    """Base class of the exceptions that become an error response. `headers` are added to the response."""

    status = 500
    code = "internal_error"
    next_steps: Sequence[NextStep] = ()

    def __init__(self, message: str, *, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.headers = dict(headers or {})

    @classmethod
    def from_message(cls, message: str, headers: Mapping[str, str]) -> ApiError:
        """Create an error of this class with exactly this message and these headers, bypassing its constructor."""
        error = cls.__new__(cls)
        ApiError.__init__(error, message, headers=headers)
        return error


class InvalidRequest(ApiError):
    status, code = 400, "invalid_request"


class UnresolvedReference(InvalidRequest):
    """A secret reference has no value, so a container would receive it as literal text."""


class AuthenticationFailed(ApiError):
    status, code = 401, "authentication_failed"

    def __init__(self, message: str) -> None:
        super().__init__(message, headers={"WWW-Authenticate": 'Bearer realm="hivemind", Basic realm="hivemind"'})


class CodeRequired(AuthenticationFailed):
    """The password is correct, but the user must also give a two-factor authentication code."""

    code = "code_required"


class PermissionDenied(ApiError):
    status, code = 403, "permission_denied"


class NotFound(ApiError):
    status, code = 404, "resource_not_found"


class MethodNotAllowed(ApiError):
    status, code = 405, "method_not_allowed"


class NotAcceptable(ApiError):
    status, code = 406, "not_acceptable"


class RequestTimeout(ApiError):
    status, code = 408, "request_timeout"


class Conflict(ApiError):
    status, code = 409, "resource_conflict"


class Overtaken(Conflict):
    """A concurrent write changed the state that a request was based on. The dispatcher reruns the handler."""


class Blocked(Conflict):
    """Another operation, such as a restore, is in the way. A header says so, because error codes are stable."""

    def __init__(self, message: str) -> None:
        super().__init__(message, headers={"X-Hivemind-Blocked": "true"})


class OtherOwnersPoint(Conflict):
    """A stack has only recovery points of its namespace's earlier owners, which are never a default."""


class DecisionNeeded(Conflict):
    """A request was refused because only a person can decide what is right. `next_steps` are the ways forward."""

    def __init__(self, message: str, next_steps: Sequence[NextStep]) -> None:
        super().__init__(message)
        self.next_steps = next_steps


class ResponseLost(Conflict):
    """The first request with this idempotency key took effect, but its response cannot be replayed to a retry."""

    code = "response_lost"

    def __init__(self, why: str) -> None:
        super().__init__(f"the first request with this Idempotency-Key took effect, but its response is lost: {why}")


class PreconditionFailed(ApiError):
    status, code = 412, "precondition_failed"


class PayloadTooLarge(ApiError):
    status, code = 413, "payload_too_large"


class UnsupportedMediaType(ApiError):
    status, code = 415, "unsupported_media_type"


class HeadTooLarge(ApiError):
    status, code = 431, "request_head_too_large"


class RateLimited(ApiError):
    status, code = 429, "rate_limit_exceeded"

    def __init__(self, retry_after_s: float, why: str = "") -> None:
        seconds = max(1, math.ceil(retry_after_s))
        message = f"Rate limit exceeded. Try again in {seconds} seconds. {why}".rstrip()
        super().__init__(message, headers={"Retry-After": str(seconds)})


class LockedOut(RateLimited):
    """Too many wrong passwords or codes were tried."""

    def __init__(self, retry_after_s: float, what: str = "passwords") -> None:
        super().__init__(retry_after_s)
        self.message = f"Too many wrong {what}. Try again in {self.headers['Retry-After']} seconds."


class InternalError(ApiError):
    status, code = 500, "internal_error"


class Unavailable(ApiError):
    status, code = 503, "unavailable"

    def __init__(self, message: str, *, retry_after_s: float = 1.0) -> None:
        super().__init__(message, headers={"Retry-After": str(max(1, math.ceil(retry_after_s)))})


class StorageFull(Unavailable):
    code = "storage_full"


class Timeout(ApiError):
    status, code = 504, "timeout"


_BY_REFUSAL = {
    RefusalCode.INVALID: InvalidRequest,
    RefusalCode.NOT_FOUND: NotFound,
    RefusalCode.CONFLICT: Conflict,
    RefusalCode.CHANGED: PreconditionFailed,
    RefusalCode.DENIED: PermissionDenied,
}


def translate_refusal(refusal: Refusal) -> ApiError:
    """Return the error for a command that the cluster refused."""
    return Blocked(refusal.message) if refusal.is_blocked else _BY_REFUSAL[refusal.code](refusal.message)


def require_feature_level(level: int, needed: int) -> None:
    """Raise Conflict if the cluster's feature `level` is below `needed`."""
    if level < needed:
        raise translate_refusal(refuse_feature_level(level, needed))


def _make_unavailable(error: Exception) -> ApiError:
    retry_after_s = error.retry_after_s if isinstance(error, consensus_errors.Unavailable) else 1.0
    return Unavailable(str(error), retry_after_s=retry_after_s)


_TRANSLATIONS: tuple[tuple[type[Exception], Callable[[Exception], ApiError]], ...] = (
    (consensus_errors.StorageFull, lambda error: StorageFull(str(error), retry_after_s=STORAGE_RETRY_S)),
    (consensus_errors.Unavailable, _make_unavailable),
    (consensus_errors.OutcomeUnknown, lambda error: Timeout(str(error))),
    (ScannerMissing, lambda error: Unavailable(str(error), retry_after_s=SCANNER_RETRY_S)),
    (TooLarge, lambda error: InvalidRequest(str(error))),
    (ImageNotScanned, lambda error: InvalidRequest(str(error))),
    (ContainerGone, lambda error: NotFound(str(error) or "the container is no longer on its node")),
    (FileMissing, lambda error: NotFound(str(error))),
    (EngineRefusal, lambda error: Conflict(str(error))),
    (GatewayError, _make_unavailable),
    (CloudMissing, lambda error: NotFound(str(error))),
    (CloudRefusal, lambda error: Conflict(str(error))),
    (CloudError, _make_unavailable),
    (LoginRefused, lambda error: InvalidRequest(str(error))),
    (LeaveRefused, lambda error: Conflict(str(error))),
    (VolumeUnreachable, _make_unavailable),
    (BackupStoreFailed, _make_unavailable),
    (VolumeNotHere, lambda error: NotFound(str(error))),
    (PathMissing, lambda error: NotFound(str(error))),
    (PathRefused, lambda error: InvalidRequest(str(error))),
    (BackupMissing, lambda error: NotFound(str(error))),
    (ArchiveRefused, lambda error: InvalidRequest(str(error))),
    (VolumeStorageFull, lambda error: StorageFull(str(error), retry_after_s=STORAGE_RETRY_S)),
    (VolumeError, lambda error: Conflict(str(error))),
    (LeadershipKept, lambda error: Conflict(str(error))),
    (UpgradeRefused, lambda error: Conflict(str(error))),
    (KeyUnknown, lambda error: NotFound(str(error))),
    (KeyRoundRefused, lambda error: Conflict(str(error))),
    (KeyRoundIncomplete, _make_unavailable),
)

_HTTP_MESSAGES: dict[int, tuple[type[ApiError], str]] = {
    400: (InvalidRequest, "the request is malformed"),
    404: (NotFound, "there is nothing at this path"),
    405: (MethodNotAllowed, "this path does not support this method"),
    408: (RequestTimeout, "the request took too long to arrive"),
    413: (PayloadTooLarge, "the request's body is too large"),
    415: (UnsupportedMediaType, "expected a body of type application/json"),
    431: (HeadTooLarge, "the request's head is too large"),
    501: (InvalidRequest, "the request uses something that is not supported here"),
}


def make_error_for_status(status: int) -> ApiError:
    """Return the error for a status code that the HTTP server or werkzeug chose."""
    kind, message = _HTTP_MESSAGES.get(status, (InvalidRequest, "the request was refused"))
    return kind(message)


def to_api_error(error: BaseException) -> ApiError:
    """Convert any exception into the ApiError that the client receives.

    An unexpected exception is logged under an ID, and the client sees only that ID. If an exception group contains
    cancellations, the client has disconnected, and the cancellations are re-raised without the group's other errors.
    """
    if isinstance(error, BaseExceptionGroup):
        cancelled, others = error.split(trio.Cancelled)
        if cancelled is not None:
            if others is not None:
                to_api_error(others)
            raise cancelled from None
    if isinstance(error, ApiError):
        return error
    if isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        return to_api_error(error.exceptions[0])
    if isinstance(error, HTTPException):
        answer = make_error_for_status(error.code or 500)
        valid_methods = getattr(error, "valid_methods", None)
        if valid_methods:
            answer.headers["Allow"] = ", ".join(sorted(valid_methods))
        return answer
    for kind, translation in _TRANSLATIONS:
        if isinstance(error, kind):
            return translation(error)
    error_id = secrets.token_hex(6)
    log.error("internal_error", error_id=error_id, exc_info=error)
    if isinstance(error, ImportError):
        # Optional features load on first use, so this is how replaced files show.
        return InternalError(f"internal error {error_id}; if Hivemind's files have been replaced, restart the daemon")
    return InternalError(f"internal error {error_id}; see the node's log for details")


class ErrorBody(Struct, frozen=True, omit_defaults=True):
    """An error. `next_steps` is present only if the request needs a person's decision."""

    code: str
    message: str
    next_steps: tuple[NextStep, ...] = ()


class ErrorEnvelope(Struct, frozen=True, kw_only=True):
    success: bool = False
    error: ErrorBody


def make_error_envelope(error: ApiError) -> ErrorEnvelope:
    return ErrorEnvelope(error=ErrorBody(error.code, error.message, tuple(error.next_steps)))
