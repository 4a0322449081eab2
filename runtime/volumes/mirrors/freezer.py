"""Briefly freezes containers through the cgroup freezer.

A separate shell process freezes them, and thaws them when its input closes or after a time limit. A daemon that is
killed or stopped in the meantime therefore leaves nothing frozen.
"""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from runtime.engine.base import ContainerState

MAX_FREEZE_S = 2.0
_CGROUPS = Path("/sys/fs/cgroup")
_SCRIPT = """
trap '' HUP INT TERM PIPE
seconds=$1; shift
for file; do case $file in *.state) echo FROZEN ;; *) echo 1 ;; esac >"$file"; done
echo
timeout -s KILL "$seconds" cat >/dev/null
for file; do case $file in *.state) echo THAWED ;; *) echo 0 ;; esac >"$file"; done
"""


def find_freezer_files(containers: Sequence[ContainerState], engine_names: Collection[str]) -> list[Path]:
    """Return the cgroup freezer files of the running containers that write to the volumes. The call blocks.

    Containers without their own cgroup, such as those of the process engine, are omitted.
    """
    writing = (each for each in containers if each.status == "running" and not each.writes.isdisjoint(engine_names))
    return [switch for container in writing if (switch := _find_freezer_file(container)) is not None]


def _find_freezer_file(container: ContainerState) -> Path | None:
    try:
        lines = Path(f"/proc/{container.pid}/cgroup").read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return None
    for line in lines:
        _, controllers, group = line.split(":", 2)
        if container.engine_id not in group:
            continue
        # The container's first process may be in a child of the container's cgroup.
        end = group.find("/", group.index(container.engine_id))
        own = (group if end < 0 else group[:end]).lstrip("/")
        if "freezer" in controllers.split(","):
            return _CGROUPS / "freezer" / own / "freezer.state"
        if not controllers and (_CGROUPS / own / "cgroup.freeze").exists():
            return _CGROUPS / own / "cgroup.freeze"
    return None


@asynccontextmanager
async def freeze(switches: Sequence[Path], longest_s: float = MAX_FREEZE_S) -> AsyncIterator[None]:
    """Freeze the cgroups for the duration of the block, but for at most `longest_s` seconds. Raises OSError."""
    if not switches:
        yield
        return
    shell = await trio.lowlevel.open_process(
        ["sh", "-c", _SCRIPT, "freeze", str(longest_s), *map(str, switches)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    assert shell.stdin is not None
    assert shell.stdout is not None
    try:
        await shell.stdout.receive_some()
        yield
    finally:
        with trio.CancelScope(shield=True):
            await shell.stdin.aclose()
            await shell.wait()
            await shell.stdout.aclose()
