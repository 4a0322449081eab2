"""Tests that a volume's data is not replaced while a container uses it, and no container starts with it meanwhile.

The race: an app is scaled up while its volume is being restored. Docker mounts the directory that exists when the
container starts. So a container that started before the end of the restore kept the old data, and its writes were lost.
"""

from typing import Any

import pytest
from msgspec import Struct

from runtime import labels
from runtime.volumes.mounting.usage_tracker import VolumeUsageTracker
from runtime.volumes.results import VolumeBusy


class Found(Struct):
    status: str
    labels: dict[str, str]
    writes: frozenset[str] = frozenset()
    reads: frozenset[str] = frozenset()


class FakeEngine:
    def __init__(self) -> None:
        self.found: list[Found] = []

    async def list(self, own: Any) -> list[Found]:
        return self.found


@pytest.fixture
def engine() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def usage_tracker(engine: FakeEngine) -> VolumeUsageTracker:
    given: Any = engine
    return VolumeUsageTracker(
        given, {}, lambda task_id: {"web.1": ["v", "w"]}.get(task_id, []), lambda name: f"copy-of-{name}"
    )


async def test_no_container_starts_while_its_volume_is_replaced(usage_tracker: VolumeUsageTracker) -> None:
    with usage_tracker.replacing("v"):
        await usage_tracker.require_unused("v")
        with (
            pytest.raises(VolumeBusy, match="waits for volume 'v', which is being restored"),
            usage_tracker.guard_container_start(["w", "v"]),
        ):
            pass
        with usage_tracker.guard_container_start(["w"]):
            pass
    with usage_tracker.guard_container_start(["w", "v"]):
        pass


async def test_a_volume_is_not_replaced_while_a_container_starts(usage_tracker: VolumeUsageTracker) -> None:
    with (
        usage_tracker.guard_container_start(["v"]),
        usage_tracker.replacing("v"),
        pytest.raises(VolumeBusy, match="is being started"),
    ):
        await usage_tracker.require_unused("v")
    with usage_tracker.replacing("v"):
        await usage_tracker.require_unused("v")


@pytest.mark.parametrize(("status", "busy"), [("running", True), ("paused", True), ("exited", False)])
async def test_a_volume_is_not_replaced_while_a_container_runs(
    usage_tracker: VolumeUsageTracker, engine: FakeEngine, status: str, busy: bool
) -> None:
    engine.found = [Found(status, {labels.TASK: "web.1"}), Found("running", {labels.TASK: "other.1"})]
    with usage_tracker.replacing("v"):
        if busy:
            with pytest.raises(VolumeBusy, match=r"used by web\.1: scale its apps to 0"):
                await usage_tracker.require_unused("v")
        else:
            await usage_tracker.require_unused("v")


@pytest.mark.parametrize("access", ["writes", "reads"])
async def test_a_container_whose_task_is_forgotten_still_uses_its_volume(usage_tracker, engine, access):
    engine.found = [Found("running", {labels.TASK: "gone.1"}, **{access: frozenset({"copy-of-v"})})]
    with usage_tracker.replacing("v"), pytest.raises(VolumeBusy, match=r"used by gone\.1"):
        await usage_tracker.require_unused("v")
    with usage_tracker.replacing("w"):
        await usage_tracker.require_unused("w")
