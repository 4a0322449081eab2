"""The only writer of this node's identity file, which holds its certificate and keys."""

from pathlib import Path
from typing import Any

import msgspec
import trio

from hivemind.peer.identity import Identity
from membership import Keyring


class IdentityStore:
    """Serialises updates to this node's identity file. `identity` is the latest version written to disk."""

    def __init__(self, identity: Identity, data_dir: Path) -> None:
        self.identity = identity
        self._data_dir = data_dir
        self._writing = trio.Lock()

    async def change(self, **fields: Any) -> Identity:
        """Update the given fields, write the identity to disk, and return it.

        Raises IdentityBroken or OSError, in which case nothing has changed.
        """
        async with self._writing:
            changed = msgspec.structs.replace(self.identity, **fields)
            await trio.to_thread.run_sync(changed.save, self._data_dir)
            self.identity = changed
            return changed

    async def save_keyring(self, keyring: Keyring) -> None:
        """Save the gossip keyring in the identity file. Raises IdentityBroken or OSError."""
        await self.change(keyring=keyring.serialise())
