"""Persist how much of each container's log was exported, so that export resumes after a daemon restart."""

from collections.abc import Container
from pathlib import Path

import msgspec
import structlog
import trio

from consensus import atomic_files
from hivemind.exports.log_lines import LogPosition

log = structlog.get_logger()

SAVE_INTERVAL_S = 2.0
"""How often positions are saved. After a crash, the lines from this interval may be sent again."""


class LogPositionStore:
    """The export positions by container ID, backed by a file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._positions: dict[str, LogPosition] = {}
        self._changed = False

    def load(self) -> None:
        """Load the positions from the file. If it is missing or corrupt, start with none."""
        try:
            self._positions = msgspec.json.decode(self._path.read_bytes(), type=dict[str, LogPosition])
        except FileNotFoundError:
            self._positions = {}
        except (OSError, msgspec.DecodeError) as error:
            log.warning("log_positions_unreadable", reason=str(error))
            self._positions = {}

    def get(self, container_id: str) -> LogPosition | None:
        return self._positions.get(container_id)

    def put(self, container_id: str, position: LogPosition) -> None:
        self._positions[container_id] = position
        self._changed = True

    def keep_only(self, container_ids: Container[str]) -> None:
        gone = [container_id for container_id in self._positions if container_id not in container_ids]
        for container_id in gone:
            del self._positions[container_id]
        self._changed = self._changed or bool(gone)

    def clear_and_delete_file(self) -> None:
        """Clear all positions and delete the file, so that the next export starts afresh."""
        self._positions, self._changed = {}, False
        self._path.unlink(missing_ok=True)

    async def run(self) -> None:
        """Save changes periodically until cancelled, and once more on exit."""
        try:
            while True:
                await trio.sleep(SAVE_INTERVAL_S)
                if self._changed:
                    data = self._encode_for_saving()
                    await trio.to_thread.run_sync(self._save, data)
        finally:
            if self._changed:
                self._save(self._encode_for_saving())

    def _encode_for_saving(self) -> bytes:
        self._changed = False
        return msgspec.json.encode(self._positions)

    def _save(self, data: bytes) -> None:
        try:
            atomic_files.write(self._path, data)
        except OSError as error:
            self._changed = True
            log.warning("log_positions_not_saved", reason=str(error))
