"""The files on the node that drives an upgrade: the record of its last upgrade, and backups of the state."""

import re
from pathlib import Path

import msgspec
import structlog
import trio

from api.interfaces.upgrade import Upgrade, UpgradeRefused
from consensus import atomic_files
from consensus.raft import RaftError, RaftNode
from consensus.raft.snapshot import read_snapshot

log = structlog.get_logger()

FOLDER = "upgrades"


class UpgradeStore:
    """The upgrade folder in a data directory, which is created the first time that the node drives an upgrade."""

    def __init__(self, data_dir: Path) -> None:
        self._folder = data_dir.absolute() / FOLDER
        self._file = self._folder / "last.json"

    def read(self) -> Upgrade | None:
        """Return the last upgrade, or None if there was none or its file cannot be read."""
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=Upgrade)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("upgrade_record_unreadable", file=str(self._file), reason=str(error))
            return None

    async def write(self, upgrade: Upgrade) -> None:
        """Persist an upgrade across daemon restarts. A failure is only logged, because no step depends on the file."""

        def write() -> None:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            atomic_files.write(self._file, msgspec.json.encode(upgrade))

        try:
            await trio.to_thread.run_sync(write)
        except OSError as error:
            log.warning("upgrade_not_recorded", file=str(self._file), reason=str(error))

    async def back_up(self, raft: RaftNode, upgrade: Upgrade) -> Path:
        """Back up the state to a new file for `hivemind admin restore`, and verify it. Raises UpgradeRefused."""
        path = self._folder / f"{re.sub(r'[-:]', '', upgrade.started_at[:19])}-{upgrade.id}.backup"
        try:
            await trio.Path(self._folder).mkdir(mode=0o700, exist_ok=True)
            await raft.export_state(path)
            await trio.Path(path).chmod(0o600)
            await trio.to_thread.run_sync(read_snapshot, path)
        except (OSError, RaftError, ValueError) as error:
            raise UpgradeRefused(f"the state could not be backed up to {path}: {error}") from error
        return path
