"""Briefly freezes containers through the cgroup freezer.

A separate shell process freezes them, and thaws them when its input closes or after a time limit. A daemon that is
killed or stopped in the meantime therefore leaves nothing frozen. If the shell is killed together with the daemon, the
next daemon calls `thaw_abandoned`. A freeze in progress holds a shared lock on its cgroup, which ends with the daemon,
so that it is never taken for an abandoned one.
"""

import fcntl
import os
import subprocess
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import structlog
import trio

from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import ContainerNotFound

log = structlog.get_logger()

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
    except FileNotFoundError, ProcessLookupError:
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
    with ExitStack() as locks:
        for switch in switches:
            # The container may have ended.
            with suppress(FileNotFoundError, BlockingIOError):
                locks.enter_context(_lock_cgroup(switch, fcntl.LOCK_SH))
        async with _run_freezer_shell(switches, longest_s):
            yield


@asynccontextmanager
async def _run_freezer_shell(switches: Sequence[Path], longest_s: float) -> AsyncIterator[None]:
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
            was_killed = await shell.wait() < 0
            await shell.stdout.aclose()
            for switch in switches if was_killed else ():
                _thaw(switch)


async def thaw_abandoned(engine: Engine, containers: Iterable[ContainerState]) -> None:
    """Thaw those of `containers` that a dead daemon left frozen. Containers that the engine has paused stay frozen.

    Raises EngineError and OSError.
    """
    for container in containers:
        await trio.lowlevel.checkpoint()
        if (switch := _find_freezer_file(container)) is None or not _is_abandoned(switch):
            continue
        # Ask only now: a `docker pause` may have come after the listing.
        with suppress(ContainerNotFound):
            if (await engine.inspect(container.engine_id)).status == "running" and _is_abandoned(switch):
                _thaw(switch)
                log.warning("container_thawed", container=container.name, reason="an earlier daemon left it frozen")


def _is_abandoned(switch: Path) -> bool:
    """Return whether the cgroup is frozen or freezing, although no `freeze` is in progress."""
    with suppress(FileNotFoundError, BlockingIOError):
        if switch.read_text().strip() not in ("0", "THAWED"):
            with _lock_cgroup(switch, fcntl.LOCK_EX):
                return True
    return False


def _thaw(switch: Path) -> None:
    with suppress(FileNotFoundError):  # The container has ended.
        switch.write_text("THAWED\n" if switch.suffix == ".state" else "0\n")


@contextmanager
def _lock_cgroup(switch: Path, mode: int) -> Iterator[None]:
    """Lock the directory of a freezer file without waiting. Raises BlockingIOError if another lock conflicts."""
    directory = os.open(switch.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(directory, mode | fcntl.LOCK_NB)
        yield
    finally:
        os.close(directory)
