"""List the files in which a container differs from its image (`docker diff`), with bounded memory."""

import msgspec

from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.errors import EngineError

MAX_BYTES = 4 << 20
"""The maximum response size to read, enough for about 50,000 paths."""
MAX_COMPLETE_BYTES = 32 << 20
"""The same for a list that must be complete, enough for about 400,000 paths."""
_ADDED, _DELETED = 1, 2


class _Change(msgspec.Struct, rename="pascal"):
    path: str
    kind: int


async def read_changed_files(container: DockerContainer) -> dict[str, bool]:
    """Return the paths that differ from the image, for `Engine.list_changes`. Raises DockerError and EngineError."""
    body = await _read_response(container, MAX_BYTES)
    if len(body) > MAX_BYTES:
        # Quotes in a path are escaped, so this can only be the start of an entry.
        body[body.rfind(b',{"') :] = b"]"
    return _decode_changes(body)


async def read_all_changed_files(container: DockerContainer) -> dict[str, bool]:
    """Like `read_changed_files`, but raises EngineError instead of truncating, for `Engine.list_all_changes`."""
    body = await _read_response(container, MAX_COMPLETE_BYTES)
    if len(body) > MAX_COMPLETE_BYTES:
        raise EngineError(f"the list of the container's changed files is longer than {MAX_COMPLETE_BYTES >> 20} MiB")
    return _decode_changes(body)


async def _read_response(container: DockerContainer, max_bytes: int) -> bytearray:
    """Return the whole response, or a start of it that is longer than `max_bytes`."""
    body = bytearray()
    async with container.changes() as chunks:
        async for chunk in chunks:
            body += chunk.data
            if len(body) > max_bytes:
                break
    return body


def _decode_changes(body: bytearray) -> dict[str, bool]:
    try:
        changes = msgspec.json.decode(body, type=list[_Change] | None)
    except msgspec.DecodeError as error:
        raise EngineError(f"invalid response from the engine: {error}") from error
    return {each.path: each.kind == _ADDED for each in changes or () if each.kind != _DELETED}
