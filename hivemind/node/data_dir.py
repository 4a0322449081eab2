"""What a daemon keeps in its data-dir about its cluster."""

from __future__ import annotations

import shutil
from pathlib import Path

import structlog

from consensus.state import State
from hivemind.cluster import known_peers
from hivemind.node import engine_memory
from runtime.registry.collection import sole_copies

log = structlog.get_logger()


def forget_cluster(data_dir: Path, state: State, node_id: str) -> None:
    """Removes what ties `data_dir` to the cluster, so that its next daemon starts as a new node.

    The node's images stay if `state` has one that no other node holds. The cluster finds them again when the machine
    joins it again.
    """
    for name in ("identity", "raft", "membership"):
        shutil.rmtree(data_dir / name, ignore_errors=True)
    (data_dir / known_peers.FILE).unlink(missing_ok=True)
    engine_memory.forget(data_dir)
    if images := sorted({row.id for row, _ in sole_copies(state, node_id)}):
        log.warning("left_with_images", images=images, folder=str(data_dir / "registry"))
    else:
        shutil.rmtree(data_dir / "registry", ignore_errors=True)
