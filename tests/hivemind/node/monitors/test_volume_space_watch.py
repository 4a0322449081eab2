"""Tests the volume space alert: its thresholds, its message, and which directory is measured."""

import threading
from pathlib import Path

import pytest
import trio

from consensus.model.volume import Volume
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.node.monitors.volume_space_watch import make_low_space_alert
from runtime import labels
from runtime.engine.base import VolumeState
from runtime.node import disks
from runtime.node.disks import DiskSpace
from runtime.volumes.free_space import VolumeFreeSpaceMeter
from tests.consensus.making import CLUSTER
from tests.support.waiting import wait_until

GIB = 1 << 30


def make_volume(name="data", **fields):
    return Volume(name=name, created_at_s=0, **fields)


@pytest.mark.parametrize(
    ("disk", "raised", "severity"),
    [
        (DiskSpace(100 * GIB, 11 * GIB), False, None),
        (DiskSpace(100 * GIB, 11 * GIB), True, "warning"),
        (DiskSpace(100 * GIB, 13 * GIB), True, None),
        (DiskSpace(100 * GIB, 9 * GIB), False, "warning"),
        (DiskSpace(100 * GIB, GIB // 2), False, "critical"),
        (DiskSpace(4000 * GIB, 50 * GIB), False, None),
        (DiskSpace(100 * GIB, 50 * GIB, files=10_000, free_files=0), False, "critical"),
    ],
)
def test_severity_follows_the_usage_thresholds(disk, raised, severity):
    problem = make_low_space_alert(make_volume(), "n1", ["db"], disk, raised=raised)
    assert (problem and problem.severity) == severity


@pytest.mark.parametrize(
    ("fields", "place"),
    [
        ({"size": GIB}, "its size limit"),
        ({"size": GIB // 2}, "its disk"),
        ({}, "its disk"),
        ({"type": "nfs"}, "its server"),
    ],
)
def test_the_limit_is_blamed_only_if_it_is_enforced(fields, place):
    message = make_low_space_alert(make_volume(**fields), "n1", list("abcde"), DiskSpace(GIB, 0), raised=False).message
    assert "default/data, used by a, b, c and 2 more, is full on node n1: 0 of 1024 MiB free" in message
    assert f"{place};" in message


async def test_a_dead_server_and_an_unmounted_one_do_not_disturb_other_volumes(tmp_path, monkeypatch):
    answers, asked = threading.Event(), []

    def measure(path):
        asked.append(path)
        if path == Path("/dead"):
            answers.wait()
        return DiskSpace(GIB, 0)

    class Engine:
        async def list_volumes(self, wanted):
            own = {**labels.make_node_ownership_labels("c", "n1"), labels.VOLUME: "nfs"}
            return [VolumeState(name="x", driver="", labels=own, path=str(tmp_path), created_at_s=0, on_demand=True)]

    monkeypatch.setattr(disks, "measure_disk", measure)
    rows = [make_volume(name, type="hostpath", path=f"/{name}") for name in ("dead", "well")] + [
        make_volume("nfs", type="nfs")
    ]
    state, space = (
        State(cluster=CLUSTER, volumes=Map({row.name: row for row in rows})),
        VolumeFreeSpaceMeter(Engine(), "c", "n1"),
    )
    await space.select_volumes(state, list(state.volumes))
    async with trio.open_nursery() as nursery:
        try:
            space.measure(state, nursery)
            await trio.to_thread.run_sync(wait_until, lambda: len(space.disks) == 2, 30)
            assert space.disks == {"well": DiskSpace(GIB, 0), "nfs": None}
            space.measure(state, nursery)
        finally:
            answers.set()
    assert asked.count(Path("/dead")) == 1
