"""Prepares the daemon's data directory, and clears it after the node has left the cluster."""

import os
import shutil
from pathlib import Path

import structlog

from consensus.store.state import State
from hivemind.cluster import known_peers, stored_clock_state
from hivemind.lifecycle.errors import StartupError
from hivemind.node.host import stored_engine
from hivemind.peer import identity
from runtime.registry.maintenance_plan import list_images_only_on_node
from runtime.volumes.pool import location

log = structlog.get_logger()

_MANAGED_FOLDERS = ("identity", "kept-logs", "membership", "pipeline-logs", "pipelines", "registry")
"""The subdirectories whose contents the daemon eventually deletes."""


def refuse_unrelated_files(data_dir: Path) -> None:
    """Raise `StartupError` if a new data directory contains unrelated files that the daemon would delete.

    For example, `hivemind daemon --data-dir .` would otherwise destroy a project's `pipelines` folder.
    """
    if (data_dir / "lock").exists() or (data_dir / identity.FOLDER / identity.FILE).exists():
        return
    for name in _MANAGED_FOLDERS:
        folder = data_dir / name
        # A registry folder may be copied from an earlier data directory, to keep images that exist nowhere else.
        own = {"blobs", "uploads"} if name == "registry" else set()
        if folder.is_dir() and not set(os.listdir(folder)) <= own:
            raise StartupError(f"data_dir: expected a directory of its own; the files in {folder} would be deleted")


def set_storage_pool_location(data_dir: Path, pool_dir: Path | None) -> None:
    """Put the storage pool in the configured directory.

    Raises `StartupError` if that would leave an existing pool's data behind.
    """
    try:
        location.link_pool_directory(data_dir, pool_dir)
    except location.PoolElsewhere as error:
        raise StartupError(str(error)) from error
    except OSError as error:
        raise StartupError(f"pool_dir: {error}") from error


def forget_cluster(data_dir: Path, state: State, node_id: str) -> None:
    """Delete the cluster's identity and state from `data_dir`, so that the next daemon starts as a new node.

    The node's registry is kept if, according to `state`, it has an image that no other node holds. The cluster
    rediscovers these images if the machine rejoins.
    """
    for name in ("identity", "raft", "membership"):
        shutil.rmtree(data_dir / name, ignore_errors=True)
    (data_dir / known_peers.FILE).unlink(missing_ok=True)
    (data_dir / stored_clock_state.FILE).unlink(missing_ok=True)
    stored_engine.delete_engine_file(data_dir)
    if images := sorted({row.id for row, _ in list_images_only_on_node(state, node_id)}):
        log.warning("left_with_images", images=images, folder=str(data_dir / "registry"))
    else:
        shutil.rmtree(data_dir / "registry", ignore_errors=True)
