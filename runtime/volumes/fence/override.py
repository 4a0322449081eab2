"""An admin's order that this node's writers serve without leases, as files in the data directory.

It must work without a leader, and so without the API's writes. The order ends when a leader answers.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import structlog

log = structlog.get_logger()


class OverrideFile:
    """An `Override`. The admin's command creates `asked`, and the daemon renames it to `taken` when it follows."""

    def __init__(self, data_dir: Path) -> None:
        self.asked = data_dir / "unfence-asked"
        self.taken = data_dir / "unfenced"

    def take(self) -> bool:
        with suppress(FileNotFoundError):
            self.asked.rename(self.taken)
            log.warning("fences_overridden", reason="an admin has lifted the fence until a leader responds")
        return self.taken.exists()

    def end(self) -> None:
        if self.taken.exists():
            self.taken.unlink()
            log.info("fences_no_longer_overridden")
