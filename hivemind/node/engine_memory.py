"""The engine that runs this node's tasks, remembered in the data-dir.

A daemon may start before its engine answers. It must not give the tasks to another engine then, and cannot wait for the
engine either, because the cluster may need its vote.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog
from msgspec import Struct

from consensus import durable
from consensus.model.node import NodeFacts
from hivemind.recovery import backup_file, offline

log = structlog.get_logger()

FILE = "engine.json"


class EngineMemory(Struct, frozen=True, kw_only=True):
    """`facts.engine` is the engine's name. `docker_host` is its address, "" for the embedded engine."""

    docker_host: str
    facts: NodeFacts


def load(data_dir: Path) -> EngineMemory | None:
    """None where the file is missing or cannot be read."""
    try:
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=EngineMemory)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("engine_memory_unreadable", reason=str(error))
        return None


def save(data_dir: Path, memory: EngineMemory) -> None:
    """Writes `memory` if it has changed. An error is only logged: the daemon can start with the older file."""
    if load(data_dir) == memory:
        return
    try:
        durable.write(data_dir / FILE, msgspec.json.format(msgspec.json.encode(memory), indent=1))
    except OSError as error:
        log.warning("engine_memory_not_kept", reason=str(error))


def forget(data_dir: Path) -> None:
    (data_dir / FILE).unlink(missing_ok=True)


def recall(data_dir: Path, node_id: str) -> EngineMemory | None:
    """The facts that the cluster has stored about the node, for a data-dir of a version without this file.

    None where the replicated state has none, or cannot be read.
    """
    if not (data_dir / "raft").is_dir():
        return None
    try:
        node = offline.replay(data_dir / "raft").state.nodes.get(node_id)
    except backup_file.PROBLEMS as error:
        log.warning("engine_not_recalled", reason=str(error))
        return None
    return None if node is None or not node.facts.engine else EngineMemory(docker_host="", facts=node.facts)
