"""Detect and stop this machine's keepalived, which holds floating addresses, from outside the daemon."""

from pathlib import Path

from hivemind.peer.identity import Identity
from hivemind.system.interruptible import run_interruptible
from runtime.addresses.cleanup import get_address_state_folder, remove_all
from runtime.addresses.keepalived import Keepalived
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.peers.errors import IdentityBroken, IdentityMissing


def is_keepalived_running(data_dir: Path) -> bool:
    """Return whether the node's keepalived, which serves floating addresses on a LAN, is running now."""
    folder = _find_keepalived_folder(data_dir)
    return folder is not None and Keepalived(folder.path).is_running()


def stop_keepalived(data_dir: Path) -> None:
    """Stop the keepalived of a node whose daemon has stopped, so that other nodes take over its addresses.

    Raises OSError.
    """
    if (folder := _find_keepalived_folder(data_dir)) is not None:
        run_interruptible(remove_all, folder)


def _find_keepalived_folder(data_dir: Path) -> MemoryFolder | None:
    """Return keepalived's folder, or None if `data_dir` has no node that this user can read."""
    try:
        identity = Identity.load(data_dir)
    except IdentityMissing, IdentityBroken:
        return None
    return get_address_state_folder(identity.cluster_id, identity.node_id)
