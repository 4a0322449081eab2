"""Stores in the data directory which container engine runs this node's tasks.

The daemon may start before its engine responds. It must not move the tasks to another engine then. Nor can it wait for
the engine, because the cluster may need its Raft vote.
"""

from pathlib import Path

import msgspec
import structlog
from msgspec import Struct

from consensus import atomic_files
from consensus.model.node import NodeFacts
from hivemind.recovery import backup_file, offline

log = structlog.get_logger()

FILE = "engine.json"


class StoredEngine(Struct, frozen=True, kw_only=True):
    """The stored engine choice, with the node's facts.

    `facts.engine` is the engine's name. `docker_host` is its address, or "" for the process engine.
    """

    docker_host: str
    facts: NodeFacts


def load(data_dir: Path) -> StoredEngine | None:
    """Load the stored engine choice. Return None if the file is missing or unreadable."""
    try:
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=StoredEngine)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("engine_memory_unreadable", reason=str(error))
        return None


def save(data_dir: Path, memory: StoredEngine) -> None:
    """Write `memory` if it has changed. Errors are only logged, because the daemon can start with the old file."""
    if load(data_dir) == memory:
        return
    try:
        atomic_files.write(data_dir / FILE, msgspec.json.format(msgspec.json.encode(memory), indent=1))
    except OSError as error:
        log.warning("engine_memory_not_kept", reason=str(error))


def delete_engine_file(data_dir: Path) -> None:
    (data_dir / FILE).unlink(missing_ok=True)


def recover_engine_from_raft_log(data_dir: Path, node_id: str) -> StoredEngine | None:
    """Recover the engine choice from the local Raft log, for data directories that predate the engine file.

    Return None if the replicated state has no engine for the node, or cannot be read.
    """
    if not (data_dir / "raft").is_dir():
        return None
    try:
        node = offline.replay(data_dir / "raft").state.nodes.get(node_id)
    except backup_file.BACKUP_ERRORS as error:
        log.warning("engine_not_recalled", reason=str(error))
        return None
    return None if node is None or not node.facts.engine else StoredEngine(docker_host="", facts=node.facts)
