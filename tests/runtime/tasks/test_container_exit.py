"""Tests the exit reason of a container in which the kernel OOM-killed a process."""

import pytest

from runtime.engine.base import ContainerState
from runtime.tasks.container_exit import describe_exit


@pytest.mark.parametrize(
    ("code", "has_limit", "reason"),
    [
        (137, True, "killed: it ran out of memory"),
        (137, False, "killed: the node ran out of memory for containers"),
        (3, True, "exited with code 3; during its run, it ran out of memory"),
        (3, False, "exited with code 3; during its run, the node ran out of memory for containers"),
        (0, True, "exited with code 0"),
    ],
)
def test_only_a_killed_container_is_reported_as_killed(code: int, has_limit: bool, reason: str) -> None:
    container = ContainerState(
        engine_id="a",
        name="a",
        image="a",
        labels={},
        created_at_s=0.0,
        status="exited",
        exit_code=code,
        oom_killed=True,
    )
    assert describe_exit(container, has_memory_limit=has_limit) == reason
