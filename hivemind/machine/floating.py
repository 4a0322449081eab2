"""The keepalived of this machine's node, as commands outside of the daemon see it."""

from __future__ import annotations

from pathlib import Path

from hivemind.interruptible import run_interruptible
from hivemind.peer.identity import Identity
from runtime.addresses.keepalived import Keepalived
from runtime.addresses.remains import find_folder, remove_all
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.peers.errors import IdentityBroken, IdentityMissing


def runs_keepalived(data_dir: Path) -> bool:
    """Return whether the node has started keepalived, as it does for floating addresses on a LAN."""
    folder = _find_folder(data_dir)
    return folder is not None and Keepalived(folder.path).is_running()


def release_addresses(data_dir: Path) -> None:
    """End the keepalived of a node whose daemon has stopped, so that other nodes take over. Raises OSError."""
    if (folder := _find_folder(data_dir)) is not None:
        run_interruptible(remove_all, folder)


def _find_folder(data_dir: Path) -> MemoryFolder | None:
    """Return None if there is no node in `data_dir`, or none that this user can read."""
    try:
        identity = Identity.load(data_dir)
    except (IdentityMissing, IdentityBroken):
        return None
    return find_folder(identity.cluster_id, identity.node_id)
