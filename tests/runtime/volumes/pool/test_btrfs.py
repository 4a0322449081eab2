"""Tests the btrfs ioctls against the output of the `btrfs` program."""

import errno
import re
import subprocess

import pytest
import trio

from runtime.volumes.pool import btrfs


def show_subvolume(path):
    text = subprocess.run(["btrfs", "subvolume", "show", path], check=True, capture_output=True, text=True).stdout
    return dict(re.findall(r"^\t([\w ]+): \s*(\S+)$", text, re.MULTILINE))


async def test_snapshots_are_immutable_and_described_like_the_btrfs_tool_does(btrfs_pool):
    root, other = (await btrfs_pool()).root, (await btrfs_pool()).root
    data, frozen = root / "data", root / "frozen"
    btrfs.create_subvolume(data)
    (data / "file").write_text("before")
    btrfs.snapshot(data, frozen, read_only=True)
    (data / "file").write_text("after")
    btrfs.sync(root)
    stream = (await trio.run_process(["btrfs", "send", "-q", frozen], capture_stdout=True)).stdout
    await trio.run_process(["btrfs", "receive", "-q", other], stdin=stream)

    assert (other / "frozen/file").read_text() == "before"
    for path in (data, frozen, other / "frozen"):
        info, shown = btrfs.read_info(path), show_subvolume(path)
        assert (info.uuid, info.parent_uuid or "-", info.received_uuid or "-") == (
            shown["UUID"], shown["Parent UUID"], shown["Received UUID"],
        )  # fmt: skip
        assert (info.id, info.otransid) == (int(shown["Subvolume ID"]), int(shown["Gen at creation"]))
        assert info.generation == int(shown["Generation"])
        assert info.read_only == (shown["Flags"] == "readonly") == (path != data)
    assert btrfs.read_info(data).ctransid > btrfs.read_info(frozen).ctransid


async def test_deleting_a_subvolume_deletes_only_it_and_its_nested_subvolumes(btrfs_pool, tmp_path):
    root = (await btrfs_pool()).root
    for name in ("data", "other"):
        btrfs.create_subvolume(root / name)
    (root / "data/folder").mkdir()
    btrfs.create_subvolume(root / "data/folder/nested")
    (root / "data/link").symlink_to(root)

    assert btrfs.is_subvolume(root / "data")
    assert not any(btrfs.is_subvolume(path) for path in (root / "data/folder", tmp_path))
    with pytest.raises(OSError, match="expected a subvolume") as raised:
        btrfs.read_info(root / "data/folder")
    assert raised.value.errno == errno.EINVAL
    btrfs.delete_subvolume(root / "data")
    assert not btrfs.is_subvolume(root / "data")
    assert btrfs.is_subvolume(root / "other")
