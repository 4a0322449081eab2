"""List the files in which a container differs from its image (`docker diff`), with bounded memory."""

from __future__ import annotations

import msgspec

from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.errors import EngineError

MAX_BYTES = 4 << 20
"""The maximum response size to read, enough for about 50,000 paths."""
_ADDED, _DELETED = 1, 2


class _Change(msgspec.Struct, rename="pascal"):
    path: str
    kind: int


async def read_changed_files(container: DockerContainer) -> dict[str, bool]:
    """Return the paths that differ from the image, for `Engine.list_changes`. Raises DockerError and EngineError."""
    body = bytearray()
    async with container.changes() as chunks:
        async for chunk in chunks:
            body += chunk.data
            if len(body) > MAX_BYTES:
                # Quotes in a path are escaped, so this can only be the start of an entry.
                body[body.rfind(b',{"') :] = b"]"
                break
    try:
        changes = msgspec.json.decode(body, type=list[_Change] | None)
    except msgspec.DecodeError as error:
        raise EngineError(f"invalid response from the engine: {error}") from error
    return {each.path: each.kind == _ADDED for each in changes or () if each.kind != _DELETED}
