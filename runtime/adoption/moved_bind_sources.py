"""Finds a running container's bind mounts whose source was renamed or replaced after it started.

A mount keeps referring to the original files, so copying the source path for an adoption would copy different data than
the container is writing.
"""

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from runtime.adoption.inspect_output import get_value_at_dotted_path
from runtime.engine.base import ContainerInspection, Mount


def list_moved_sources(mounts: Iterable[Mount], inspection: ContainerInspection) -> list[str]:
    """Return the sources of writable bind mounts that no longer match what the container has mounted. Blocks."""
    root = _find_container_root(inspection)
    return [each.source for each in mounts if root and each.kind == "bind" and _has_mount_source_moved(each, root)]


def _find_container_root(inspection: ContainerInspection) -> Path | None:
    """Return the container's root directory under /proc, or None if this daemon cannot see its processes."""
    process = Path(f"/proc/{get_value_at_dotted_path(inspection.container, 'State.Pid') or 0}")
    try:
        # In another PID namespace, the same pid belongs to an unrelated process.
        mounts = (process / "mountinfo").read_text(errors="replace")
    except OSError:
        return None
    return process / "root" if f"/{inspection.container.get('Id')}/" in mounts else None


def _has_mount_source_moved(mount: Mount, root: Path) -> bool:
    path = root
    try:
        for part in Path(mount.target).parts[1:]:
            # A symlink in the container would be resolved against this daemon's root.
            if (path := path / part).is_symlink():
                return False
        mounted = path.stat()
    except OSError:
        return False
    # Sockets are replaced whenever their server restarts, and hold no data.
    if mount.read_only or not (stat.S_ISDIR(mounted.st_mode) or stat.S_ISREG(mounted.st_mode)):
        return False
    try:
        return not os.path.samestat(mounted, os.stat(mount.source))
    except FileNotFoundError, NotADirectoryError:
        return True
    except PermissionError:
        return False
