"""Store the engine's iptables rules on disk, so that the daemon can restore rules that were lost while it was down.

Without a stored copy, the daemon cannot tell whether rules were lost, because Docker can be configured to create none.
The copy is valid until the machine restarts.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files
from runtime.network.overlay.engine_iptables_restore import EngineTableRules

log = structlog.get_logger()

FILE = "engine-rules.msgpack"
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

KnownRules = Mapping[bool, Mapping[str, EngineTableRules]]
"""The engine's iptables rules, by IP version (True means IPv6) and then by table."""


class RuleStore(Protocol):
    async def load(self) -> KnownRules: ...
    async def save(self, known: KnownRules) -> None: ...


class _StoredRules(Struct, frozen=True):
    boot_id: str
    ipv4: dict[str, EngineTableRules]
    ipv6: dict[str, EngineTableRules]


class FileRuleStore:
    """Stores the rules in a file in `folder`. Errors are logged only, because the overlay works without the file."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE

    async def load(self) -> KnownRules:
        return await trio.to_thread.run_sync(self._load)

    def _load(self) -> KnownRules:
        try:
            stored = msgspec.msgpack.decode(self._path.read_bytes(), type=_StoredRules)
            # After a restart of the machine, the engine creates new rules, and containers have new addresses.
            return {False: stored.ipv4, True: stored.ipv6} if stored.boot_id == _boot_id() else {}
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.DecodeError) as error:
            log.warning("engine_rules_not_read", path=str(self._path), reason=str(error))
            return {}

    async def save(self, known: KnownRules) -> None:
        await trio.to_thread.run_sync(self._save, known)

    def _save(self, known: KnownRules) -> None:
        try:
            stored = _StoredRules(_boot_id(), dict(known.get(False, {})), dict(known.get(True, {})))
            atomic_files.write(self._path, msgspec.msgpack.encode(stored))
        except OSError as error:
            log.warning("engine_rules_not_kept", path=str(self._path), reason=str(error))


def delete_stored_rules(folder: Path) -> None:
    """Delete the stored rules. Call this when the node leaves the cluster."""
    (folder / FILE).unlink(missing_ok=True)


def _boot_id() -> str:
    return _BOOT_ID.read_text().strip()
