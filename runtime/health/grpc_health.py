"""Encode requests and decode responses of the gRPC health checking protocol. Does no I/O.

https://grpc.io/docs/guides/health-checking
"""

from collections.abc import Mapping
from urllib.parse import unquote

PATH = "/grpc.health.v1.Health/Check"
HEADERS = {"content-type": "application/grpc", "te": "trailers"}
_STATUSES = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
_CODES = {"5": "the server does not know the service", "12": "the server has no health service"}


def encode_request(service: str) -> bytes:
    """Encode a HealthCheckRequest for `service` as a gRPC request body."""
    name = service.encode()
    message = b"\x0a" + _encode_varint(len(name)) + name if name else b""
    return b"\0" + len(message).to_bytes(4, "big") + message


def _encode_varint(number: int) -> bytes:
    pieces = bytearray()
    while number > 0x7F:
        pieces.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*pieces, number])


def explain_not_serving(http_status: int, headers: Mapping[str, str], body: bytes) -> str:
    """Return why a health check response is not SERVING, or "" if it is.

    An error response has no body, and its code is in the headers.
    """
    if http_status != 200:
        return f"status {http_status}"
    if (code := headers.get("grpc-status", "0")) != "0":
        return unquote(headers.get("grpc-message", "")) or _CODES.get(code, f"error {code}")
    # A HealthCheckResponse has one field, the status. 0 is left out.
    message = body[5:]
    status = message[1] if len(message) >= 2 and message[0] == 0x08 else 0
    if status == 1:
        return ""
    return _STATUSES[status] if status < len(_STATUSES) else f"status {status}"
