"""Freezes containers for a moment, by their cgroups.

A shell does it, and thaws them when its input ends or after a limit. So a daemon that is killed or stopped meanwhile
leaves nothing frozen.
"""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from runtime.engine.base import ContainerState

LONGEST_S = 2.0
_CGROUPS = Path("/sys/fs/cgroup")
_SCRIPT = """
trap '' HUP INT TERM PIPE
seconds=$1; shift
for file; do case $file in *.state) echo FROZEN ;; *) echo 1 ;; esac >"$file"; done
echo
timeout -s KILL "$seconds" cat >/dev/null
for file; do case $file in *.state) echo THAWED ;; *) echo 0 ;; esac >"$file"; done
"""


def find_switches(containers: Sequence[ContainerState], engine_names: Collection[str]) -> list[Path]:
    """Return the files that freeze the running containers which write to the volumes. It blocks.

    Containers without a cgroup of their own, as those of the process engine, have none.
    """
    writing = (each for each in containers if each.status == "running" and not each.writes.isdisjoint(engine_names))
    return [switch for container in writing if (switch := _find_switch(container)) is not None]


def _find_switch(container: ContainerState) -> Path | None:
    try:
        lines = Path(f"/proc/{container.pid}/cgroup").read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return None
    for line in lines:
        _, controllers, group = line.split(":", 2)
        if container.engine_id not in group:
            continue
        # The container's first process may be in a cgroup below that of the container.
        end = group.find("/", group.index(container.engine_id))
        own = (group if end < 0 else group[:end]).lstrip("/")
        if "freezer" in controllers.split(","):
            return _CGROUPS / "freezer" / own / "freezer.state"
        if not controllers and (_CGROUPS / own / "cgroup.freeze").exists():
            return _CGROUPS / own / "cgroup.freeze"
    return None


@asynccontextmanager
async def freeze(switches: Sequence[Path], longest_s: float = LONGEST_S) -> AsyncIterator[None]:
    """Keep cgroups frozen during the block, but at most for `longest_s`. Raises OSError."""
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
