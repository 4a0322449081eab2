"""Evaluate PostgreSQL's first start after a major upgrade, to complete the upgrade or roll it back.

A server rewrites its control file before it accepts the first connection. While that file is unchanged, no client has
committed anything, so an automatic rollback loses nothing. Once it has changed, only a user may roll back.
"""

import hashlib
import posixpath
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import trio

from consensus.model.task import Health, Task
from runtime.volumes import file_access
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import translate_disk_errors

START_TIMEOUT_S = 300.0
"""How long the replica may take to start serving. Its image is already on the node, and its data needs no recovery."""
_CONTROL_FILE = "global/pg_control"
_CONTROL_BYTES = 8192

Verdict = Literal["wait", "serving", "stopped", "unhealthy", "failed"]


def evaluate_first_start(
    tasks: Sequence[Task], *, is_stopped: bool, has_opened: bool | None, waited_s: float
) -> Verdict:
    """Evaluate the first start of the upgraded server. Has no side effects.

    Args:
        tasks: the app's desired replicas.
        is_stopped: whether a user has stopped the app.
        has_opened: whether a server has started on the upgraded data; None if that is not known.
    """
    if is_stopped:
        return "stopped"
    if has_opened and any(task.status.serves for task in tasks):
        return "serving"
    statuses = [task.status for task in tasks]
    has_failed = any(each.state.terminal or each.restart_count or each.health is Health.UNHEALTHY for each in statuses)
    if waited_s < START_TIMEOUT_S and (has_opened is None or not has_failed):
        return "wait"
    return "failed" if has_opened is False else "unhealthy"


def hash_copy_control_file(volume: str, root: Path, directory: str) -> str:
    """Return the digest of the control file in a copy of a volume. Blocks. Raises VolumeError."""
    with translate_disk_errors(volume), file_access.open_file(root, posixpath.join(directory, _CONTROL_FILE)) as file:
        return hashlib.sha256(file.read(_CONTROL_BYTES)).hexdigest()[:16]


async def hash_live_control_file(data: VolumeData, volume: str, directory: str) -> str:
    """Return the digest of PostgreSQL's control file in the volume's live data. Raises VolumeError."""
    live = await data.find_accessible_copy(volume)
    return await trio.to_thread.run_sync(hash_copy_control_file, volume, Path(live.path), directory)
