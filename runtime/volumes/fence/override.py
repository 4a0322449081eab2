"""An admin's override that lets this node's volume writers serve without leases.

It must work without a leader, when the API cannot write, so it is stored as files in the data directory. The override
ends when a leader responds.
"""

from contextlib import suppress
from pathlib import Path

import structlog

log = structlog.get_logger()


class OverrideFile:
    """A file-based `Override`.

    The admin's command creates the file `asked`, and the daemon acknowledges it by renaming it to `taken`.
    """

    def __init__(self, data_dir: Path) -> None:
        self.asked = data_dir / "unfence-asked"
        self.taken = data_dir / "unfenced"

    def acknowledge_if_active(self) -> bool:
        with suppress(FileNotFoundError):
            self.asked.rename(self.taken)
            log.warning("fences_overridden", reason="an admin has lifted the fence until a leader responds")
        return self.taken.exists()

    def end(self) -> None:
        if self.taken.exists():
            self.taken.unlink()
            log.info("fences_no_longer_overridden")
