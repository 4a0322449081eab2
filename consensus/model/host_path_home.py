"""The home of a host path: the node that has the files which containers have written to it."""

from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Literal

from msgspec import Struct

from consensus.model.backup_selection import is_system_path, is_within
from consensus.model.mounts import normalize_path

PathKind = Literal["files", "empty", "homeless"]
"""What a node has at a host path: files, a directory without any, or something that is not that node's own data.

Sockets, devices and network file systems are `homeless`.
"""
_SYSTEM_FILES = ("/etc/hosts", "/etc/localtime", "/etc/machine-id", "/etc/resolv.conf", "/etc/timezone")
_SYSTEM_DIRECTORIES = ("/tmp", "/var/lib", "/var/log", "/var/tmp")
_SYSTEM_TREES = (
    *("/etc/ssl/certs", "/lib", "/tmp/.X11-unix", "/usr/lib", "/usr/share/zoneinfo"),
    *("/var/lib/containerd", "/var/lib/docker", "/var/log/journal"),
)


class HostPathHome(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The recorded location of a written host path. The row covers all stacks, and outlives the path's users.

    Attributes:
        path: the normalized path.
        node_id: the node on which new users are placed. None if several nodes already wrote to the path when it was
            recorded; then no user is pinned.
        users: the node of each app and job that has mounted this path, a parent of it, or a path inside it. It differs
            from `node_id` after a failover that only some users have followed, or because of a node affinity.
        other_nodes: the other nodes on which the path was used, and which therefore have other files.
    """

    path: str
    node_id: str | None = None
    users: dict[str, str] = {}
    other_nodes: tuple[str, ...] = ()

    @property
    def node_ids(self) -> frozenset[str]:
        """All nodes on which the path was used."""
        return frozenset(filter(None, (self.node_id, *self.other_nodes)))


def can_have_home(path: str) -> bool:
    """Return whether a normalized host path may hold an app's data, rather than a part of the node's system."""
    if is_system_path(path) or path in _SYSTEM_FILES or path in _SYSTEM_DIRECTORIES or path.endswith(".sock"):
        return False
    return not any(is_within(path, tree) for tree in _SYSTEM_TREES)


def list_parents(path: str) -> list[str]:
    """Return the directories that contain a normalized path, the nearest first."""
    return [str(parent) for parent in PurePosixPath(path).parents]


def list_index_terms(path: str) -> list[str]:
    """Return the terms under which a row with this path is indexed, so that `list_overlap_terms` finds it."""
    path = normalize_path(path)
    return [path, *(f"{parent}/" for parent in list_parents(path)[:-1])] if can_have_home(path) else []


def index_mounts(mounts: Iterable[tuple[str, bool]]) -> dict[str, bool]:
    """Map each index term of the mounts, given as path and read-only flag, to whether one of its mounts is writable."""
    index: dict[str, bool] = {}
    for path, read_only in mounts:
        for term in list_index_terms(path):
            index[term] = index.get(term, False) or not read_only
    return index


def list_overlap_terms(path: str) -> list[str]:
    """Return the index terms of a normalized path, of the paths inside it, and of its parents."""
    return [path, f"{path}/", *list_parents(path)]
