"""Detects the exits that Docker misses.

Docker learns of an exit from containerd. While containerd is down, Docker still responds, and it lists a container that
exits meanwhile as running, also after containerd is back. Only a signal makes it look for the process again.

A pid that is missing from /proc is only a suspicion, because the engine may be in another pid namespace. So Docker is
asked for the container's processes, which changes nothing. A container is signalled only if it has none.
"""

import os
from contextlib import suppress

import anyio
from msgspec.structs import replace

from runtime.engine.base import ContainerState
from runtime.engine.docker.errors import RUNNING_ERRORS, translate_docker_errors
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ContainerNotFound, ContainerNotRunning, EngineError, EngineUnavailable

EXIT_CODE_LOST = "exited while containerd was down, so its exit code is unknown"
OVERDUE_S = 4.0
"""How long a container may be without processes before Docker is assumed to have missed its exit."""

_Run = tuple[str, float | None]
"""One run of a container: its id and its start time."""


class MissedExitDetector:
    """Compares the containers that Docker lists as running with the machine's processes.

    Attributes:
        sees_processes: whether the engine is on this machine and in this pid namespace; None until that is known.
    """

    def __init__(self, docker: Docker) -> None:
        self._docker = docker
        self.sees_processes: bool | None = None if docker.docker_host.startswith("unix:") else False
        self._empty_since_s: dict[_Run, float] = {}
        self._signalled: set[_Run] = set()
        # The runs that containerd has forgotten. Docker gives them the exit code 0, which would be a false success.
        self._lost: set[_Run] = set()
        # A container about which Docker could not ask containerd.
        self._unchecked: str | None = None

    def is_process_gone(self, running: ContainerState) -> bool:
        return bool(self.sees_processes) and running.pid is not None and not _is_alive(running.pid)

    async def correct(self, state: ContainerState) -> ContainerState:
        """Return the state that Docker has just reported, or an exit if Docker has missed one.

        Raises:
            EngineUnavailable: the container's process is gone, and containerd is down.
        """
        run = state.engine_id, state.started_at_s
        if state.pid is not None and self._docker.docker_host.startswith("unix:"):
            if _is_alive(state.pid) and run not in self._lost:
                self.sees_processes = True
            elif state.status == "running" and self.sees_processes is not False and not self._docker.is_podman:
                await self._check_run(run)
        if run not in self._lost or state.status not in ("running", "exited"):
            return state
        stopped = replace(state, pid=None, address=None, address6=None, port_map={})
        return replace(stopped, status="exited", exit_code=None, error=EXIT_CODE_LOST, finished_at_s=None)

    async def check_containerd(self) -> None:
        """Raise EngineUnavailable if containerd was found to be down, and still is."""
        if self._unchecked is not None:
            try:
                await self._count_processes(self._unchecked)
            except EngineUnavailable:
                raise
            except EngineError:
                pass  # Any other response comes from containerd, or means that the container no longer runs.
            self._unchecked = None

    async def wait_until_noticed(self, engine_id: str) -> None:
        """Wait until Docker knows of the container's exit, because it ignores a start before that.

        Docker first waits for the container's stop timeout. Raises EngineError.
        """
        for run in [each for each in self._lost if each[0] == engine_id]:
            await self._signal_once(run)
            with translate_docker_errors(RUNNING_ERRORS):
                await self._docker.containers.container(engine_id).wait()

    def forget(self, engine_id: str) -> None:
        """Drop what is known about a container that was started again or removed."""
        self._empty_since_s = {run: at_s for run, at_s in self._empty_since_s.items() if run[0] != engine_id}
        self._signalled = {run for run in self._signalled if run[0] != engine_id}
        self._lost = {run for run in self._lost if run[0] != engine_id}

    async def _check_run(self, run: _Run) -> None:
        engine_id, _ = run
        try:
            try:
                has_processes = await self._count_processes(engine_id) > 0
            except ContainerNotFound:
                # Docker may be handling the exit, and have deleted containerd's task. A second request waits for that.
                has_processes = await self._count_processes(engine_id) > 0
        except ContainerNotFound:
            self._lost.add(run)
            await self._signal_once(run)
        except ContainerNotRunning:
            return
        except EngineUnavailable:
            self._unchecked = engine_id
            raise
        except EngineError:
            # The request needs `ps` on the engine's machine. It fails only after containerd has found the task.
            self.sees_processes = self.sees_processes or False
        else:
            now_s = anyio.current_time()
            if has_processes:
                self.sees_processes = False
            elif now_s - self._empty_since_s.setdefault(run, now_s) >= OVERDUE_S:
                # containerd still has the exit code, and Docker fetches it.
                await self._signal_once(run)

    async def _count_processes(self, engine_id: str) -> int:
        with translate_docker_errors(RUNNING_ERRORS):
            return len((await self._docker.containers.container(engine_id).top()).get("Processes") or ())

    async def _signal_once(self, run: _Run) -> None:
        """Make Docker look for the run's process. Each further signal could make it handle the exit once more."""
        if run not in self._signalled:
            with suppress(ContainerNotFound, ContainerNotRunning), translate_docker_errors(RUNNING_ERRORS):
                # Unlike SIGKILL, this request returns at once.
                await self._docker.containers.container(run[0]).kill(signal="SIGCONT")
            self._signalled.add(run)


def _is_alive(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")
