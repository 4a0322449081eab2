"""Parses compose's short syntax for mounts, ``[SOURCE:]TARGET[:MODE,…]``. A path as source means a bind mount."""

import os
import posixpath
import re
from pathlib import Path, PureWindowsPath
from typing import Any

from api.compose_syntax.errors import ComposeError

_DRIVE = re.compile(r"[A-Za-z]:[\\/]")
_PROPAGATION = ("rprivate", "private", "rshared", "shared", "rslave", "slave")


def expand_short_mount(short: str, place: str, folder: Path) -> dict[str, Any]:
    """Expand a mount to the long syntax, resolving a relative source against `folder`. Raises ComposeError."""
    parts = _split_mount_spec(short)
    if not 1 <= len(parts) <= 3 or not all(parts):
        raise ComposeError(f"{place}: expected [SOURCE:]TARGET[:MODE], got {short!r}")
    if len(parts) == 1:
        return {"type": "volume", "target": _normalize_target(parts[0]), "volume": {}}
    source, target, *modes = parts
    mount: dict[str, Any] = {"type": "volume", "source": source, "target": _normalize_target(target)}
    if is_host_path(source):
        mount |= {"type": "bind", "source": resolve_path(source, folder)}
    options: dict[str, dict[str, Any]] = {mount["type"]: {}}
    for mode in modes[0].split(",") if modes else ():
        if mode in ("ro", "rw"):
            mount |= {"read_only": True} if mode == "ro" else {}
        elif mode == "nocopy":
            options.setdefault("volume", {})["nocopy"] = True
        elif mode in ("z", "Z"):
            options.setdefault("bind", {})["selinux"] = mode
        elif mode in _PROPAGATION:
            options.setdefault("bind", {})["propagation"] = mode
        elif mode not in ("cached", "delegated", "consistent"):  # Docker Desktop's performance hints
            raise ComposeError(f"{place}: expected ro, rw, nocopy, z or Z after the path, got {mode!r}")
    return {**mount, **options}


def is_host_path(source: str) -> bool:
    """Return whether a mount's source is a host path rather than a volume name."""
    return source.startswith((".", "/", "~", "\\")) or _DRIVE.match(source) is not None


def resolve_path(path: str, folder: Path) -> str:
    """Return `path` as an absolute path, resolving a relative path against `folder`."""
    if _DRIVE.match(path) or path.startswith("\\\\"):
        return str(PureWindowsPath(path))
    if path.startswith("/"):
        return path
    # Do not resolve symbolic links, which may differ on the nodes.
    return os.path.normpath(folder / Path(path).expanduser())


def _normalize_target(target: str) -> str:
    return posixpath.normpath(target)


def _split_mount_spec(short: str) -> list[str]:
    """Split `short` at its colons, but not after the letter of a Windows drive."""
    if _DRIVE.match(short):
        first, *rest = short[2:].split(":")
        return [short[:2] + first, *rest]
    return short.split(":")
