"""Derives a container's exit reason and run time from its last known state."""

from runtime.engine.base import ContainerState


def has_exited(container: ContainerState | None) -> bool:
    return container is not None and container.status in ("exited", "dead")


def ran_s(container: ContainerState) -> float:
    if container.started_at_s is None or container.finished_at_s is None:
        return 0.0
    return container.finished_at_s - container.started_at_s


_KILLED = 137
INTERRUPTED = "stopped with its container engine or its machine"


def describe_exit(container: ContainerState, *, has_memory_limit: bool) -> str:
    """Return the exit reason to show to users, or "" if the engine gives none."""
    if container.interrupted:
        return INTERRUPTED
    # With cgroup v1, the engine sets the OOM flag on all containers when they collectively run out of memory.
    if container.oom_killed and container.exit_code != 0:
        killed = (
            "killed: it ran out of memory" if has_memory_limit else "killed: the node ran out of memory for containers"
        )
        if container.exit_code in (_KILLED, None):
            return killed
        # The flag lasts for the whole run, also if only a child process was killed.
        return f"exited with code {container.exit_code}; during its run, {killed.removeprefix('killed: ')}"
    if container.error:
        return container.error
    return "" if container.exit_code is None else f"exited with code {container.exit_code}"
