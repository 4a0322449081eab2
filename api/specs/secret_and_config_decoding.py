"""Decodes secret values and config file contents from request bodies."""

import base64

import trio

from api.http.errors import InvalidRequest
from consensus.model.secret_and_config_versions import MAX_BYTES, Encoding


async def read(field: str, text: str, encoding: Encoding, *, allow_empty: bool = False) -> bytes:
    """Decode `text` to bytes according to `encoding`, and check its size.

    Raises InvalidRequest, whose message names `field` but never includes the text.

    Each step takes a few milliseconds for a large value, so this yields to the event loop between steps.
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
