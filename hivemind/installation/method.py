"""Detect how Hivemind was installed here: install script, Debian package, uv, container or clone."""

import sys
from pathlib import Path

from hivemind.installation.services import Method
from hivemind.observability import systemd_notify

FOLDER = Path("/usr/local/lib/hivemind")
"""The directory in which install.sh installs each version of Hivemind in its own subfolder."""
COMMAND = Path("/usr/local/bin/hivemind")
_PACKAGE = Path("/opt/hivemind")
_SOURCES = Path(__file__).parents[2]
_CONTAINER_MARKS = (Path("/.dockerenv"), Path("/run/.containerenv"))


def find_installation_folder() -> Path | None:
    """Return the running version's folder if the install script installed it, else None."""
    prefix = Path(sys.prefix)
    return prefix if prefix.parent == FOLDER else None


def identify_installed_files() -> tuple[int, int] | None:
    """Return a value that changes when another version is installed in place of this one, or None if none is."""
    home = find_installation_folder()
    # The install script switches a link. Package managers replace every file.
    path = _SOURCES / "hivemind/__init__.py" if home is None else FOLDER / "current" / "pyvenv.cfg"
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


def detect_install_method() -> Method:
    prefix = Path(sys.prefix)
    if find_installation_folder() is not None:
        return Method.SCRIPT
    if (_SOURCES / "pyproject.toml").exists() and (_SOURCES / "scripts/install").exists():
        return Method.CLONE
    if (prefix / "uv-receipt.toml").exists():
        return Method.UV
    # The image contains the Debian package. A container that runs its own service manager is treated like a machine.
    if any(mark.exists() for mark in _CONTAINER_MARKS) and not systemd_notify.is_service():
        return Method.CONTAINER
    return Method.DEB if prefix == _PACKAGE else Method.OTHER
