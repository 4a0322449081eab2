"""Why and after what time a container exited, read from its last known state. Pure."""

from __future__ import annotations

from runtime.engine.base import ContainerState


def ended(container: ContainerState | None) -> bool:
    return container is not None and container.status in ("exited", "dead")


def ran_s(container: ContainerState) -> float:
    if container.started_at_s is None or container.finished_at_s is None:
        return 0.0
    return container.finished_at_s - container.started_at_s


_KILLED = 137
INTERRUPTED = "stopped with its container engine or its machine"


def exit_message(container: ContainerState, *, has_memory_limit: bool) -> str:
    """The reason to show users; "" if the engine gives none."""
    if container.interrupted:
        return INTERRUPTED
    # With cgroup v1, the engine sets the flag for all containers when together they run out of memory.
    if container.oom_killed and container.exit_code != 0:
        if has_memory_limit:
            return "killed: it ran out of memory"
        if container.exit_code == _KILLED:
            return "killed: the node ran out of memory for containers"
        return f"exited with code {container.exit_code}; during its run, the node ran out of memory for containers"
    if container.error:
        return container.error
    return "" if container.exit_code is None else f"exited with code {container.exit_code}"
