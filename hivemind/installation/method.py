"""Finds out how the running program was installed."""

from __future__ import annotations

import sys
from pathlib import Path

from hivemind.installation.services import Method
from hivemind.observability import service_manager

FOLDER = Path("/usr/local/lib/hivemind")
"""Where install.sh puts programs, each into a folder of its own."""
COMMAND = Path("/usr/local/bin/hivemind")
_PACKAGE = Path("/opt/hivemind")
_SOURCES = Path(__file__).parents[2]
_CONTAINER_MARKS = (Path("/.dockerenv"), Path("/run/.containerenv"))


def find_home() -> Path | None:
    """Return the folder of the running program, if the install script has put it there."""
    prefix = Path(sys.prefix)
    return prefix if prefix.parent == FOLDER else None


def find_method() -> Method:
    prefix = Path(sys.prefix)
    if find_home() is not None:
        return Method.SCRIPT
    if (_SOURCES / "pyproject.toml").exists() and (_SOURCES / "scripts/install").exists():
        return Method.CLONE
    if (prefix / "uv-receipt.toml").exists():
        return Method.UV
    # The image has the Debian package. A container with a service manager of its own is kept like a machine.
    if any(mark.exists() for mark in _CONTAINER_MARKS) and not service_manager.is_service():
        return Method.CONTAINER
    return Method.DEB if prefix == _PACKAGE else Method.OTHER
