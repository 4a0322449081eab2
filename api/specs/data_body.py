"""The values of secrets and the contents of config files in request bodies."""

from __future__ import annotations

import base64

import trio

from api.http.errors import InvalidRequest
from consensus.model.versions import MAX_BYTES, Encoding


async def read(field: str, text: str, encoding: Encoding, *, allow_empty: bool = False) -> bytes:
    """Return the bytes that `text` stands for.

    Raises InvalidRequest, whose message names `field` and never has the text.

    Each step with a large value takes some milliseconds, so that other tasks of the event loop run between them.
    """
    await trio.lowlevel.checkpoint()
    if encoding == "base64":
        try:
            data = base64.b64decode("".join(text.split()), validate=True)
        except ValueError:
            raise InvalidRequest(f"{field}: expected base64, as `encoding` says") from None
    else:
        data = text.encode()
    if not (data or allow_empty):
        raise InvalidRequest(f"{field}: expected at least 1 byte, got none")
    if len(data) > MAX_BYTES:
        raise InvalidRequest(f"{field}: expected {MAX_BYTES // 1024} KiB at most, got {-(-len(data) // 1024)} KiB")
    await trio.lowlevel.checkpoint()
    return data
