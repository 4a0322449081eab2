"""Tests locating an engine's image directory, and monitoring its disk."""

from types import SimpleNamespace

import pytest
import trio

from consensus.model.node import ConditionKind
from hivemind.machine.doctor import _check_engine_disks
from runtime.engine.base import EngineInfo
from runtime.engine.image_storage_path import find_image_storage_directory
from runtime.node import disks
from runtime.node.conditions import NodeConditions


def make_engine_info(folder, **fields):
    sizes = {"cpu_cores": 1, "memory_bytes": 1, "containers_running": 0}
    places = {"data_root": str(folder / "docker"), "containerd_socket": str(folder / "run/containerd.sock")}
    return EngineInfo(name="docker", version="29", architecture="amd64", **sizes, **places, **fields)


@pytest.mark.parametrize(
    ("has_store", "files", "root"),
    [
        (False, {"config.toml": 'root = "{}/moved"'}, "docker"),
        (True, {}, "default"),
        (True, {"config.toml": '#root = "{}/moved"\ndisabled_plugins = ["cri"]'}, "default"),
        (True, {"config.toml": "root = "}, "default"),
        (True, {"config.toml": 'root = "{}/moved"'}, "moved"),
        (True, {"config.toml": 'root = "{}/moved"', "run/containerd.toml": "root = '{}/docker/own'"}, "docker/own"),
        (True, {"config.toml": 'root = "{}/unseen"'}, "docker"),
    ],
)
def test_the_image_directory_is_that_of_the_engines_containerd(tmp_path, has_store, files, root):
    for name in ("docker/own", "default", "moved", "run"):
        (tmp_path / name).mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / name).write_text(text.format(tmp_path))
    info = make_engine_info(tmp_path, has_containerd_store=has_store)
    assert (
        find_image_storage_directory(info, config=tmp_path / "config.toml", default=tmp_path / "default")
        == tmp_path / root
    )


async def test_a_full_containerd_disk_is_detected(tmp_path, monkeypatch):
    """/dev/shm stands for another disk."""
    for name in ("run", "docker"):
        (tmp_path / name).mkdir()
    (tmp_path / "run/containerd.toml").write_text('root = "/dev/shm"')
    monkeypatch.setattr(
        disks, "measure_disk", lambda path: disks.DiskSpace(1 << 40, 0 if path.name == "shm" else 1 << 39)
    )
    info, conditions = make_engine_info(tmp_path, has_containerd_store=True), NodeConditions()

    async def read_info():
        return info

    async with trio.open_nursery() as nursery:
        await nursery.start(disks.DiskWatch(tmp_path, SimpleNamespace(info=read_info), conditions, local=True).run)
        nursery.cancel_scope.cancel()
    assert [(each.kind, "/dev/shm" in each.message) for each in conditions.all()] == [(ConditionKind.DISK_FULL, True)]
    assert ["containerd/config.toml" in str(each) for each in _check_engine_disks(info)] == [False, True]
