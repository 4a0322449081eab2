"""The interface through which the API serves the install script and the Hivemind build to new machines."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from msgspec import Struct


class BuildArchive(Struct, frozen=True):
    """An archive of the Hivemind build that this node runs.

    Attributes:
        headers: response headers that prove to the holder of a join token that the archive comes from the token's
            cluster.
    """

    size_bytes: int
    headers: Mapping[str, str]
    body: AbstractAsyncContextManager[AsyncIterator[bytes]]


class Installer(Protocol):
    def script(self, scheme: str, host: str) -> bytes:
        """Return the install script for a machine that reaches this node as `host`, which may include a port."""
        ...

    def render_script_for_own_address(self) -> bytes:
        """Return the install script for a machine that reaches this node at the address that other nodes use."""
        ...

    async def program(self, nonce: str) -> BuildArchive:
        """Return the archive of this node's Hivemind build. Raises consensus.errors.Unavailable."""
        ...
