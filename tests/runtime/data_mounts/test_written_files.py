"""Tests the on-disk copies of writable config files."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataMount
from runtime.data_mounts import files
from runtime.data_mounts.plan import plan_data_mounts
from runtime.data_mounts.written_files import AttachedCopy, FileOwner, WrittenFiles

OWNER = FileOwner(tenant="", app="shop/web", slot=1, container="_main")
MOUNT = DataMount(name="settings", version=1, mode="0644", writable=True)


def attach_writable_file(top: Path, task: str, original: bytes = b"first", owner: FileOwner = OWNER) -> AttachedCopy:
    plan = plan_data_mounts(ContainerSettings(configs=[MOUNT]), folder := top / task / "_main")
    files.write(folder, plan, lambda _: original)
    return WrittenFiles(top / "disk").attach(owner, folder, plan.files[0], original, mounts_memory=False)


def test_only_configs_that_are_not_rewritten_in_place_are_kept(tmp_path: Path) -> None:
    following = replace(MOUNT, version=None, pinned=1, on_change="write", target="/following")
    plan = plan_data_mounts(ContainerSettings(secrets=[MOUNT], configs=[MOUNT, following]), tmp_path)
    assert [file.path for file in plan.files if file.is_kept] == ["/settings"]


@pytest.mark.parametrize("place", ["content", "memory"])
def test_writes_survive_reboots(tmp_path: Path, place: str) -> None:
    for text in ("written", "first", "again"):
        copy = attach_writable_file(tmp_path, "task")
        getattr(copy, place).write_text(text)
        WrittenFiles(tmp_path / "disk").save(copy)
        shutil.rmtree(tmp_path / "task")
        assert getattr(attach_writable_file(tmp_path, "task"), place).read_text() == text


@pytest.mark.parametrize("field", FileOwner.__struct_fields__)
def test_writes_are_not_visible_to_another_owner(tmp_path: Path, field: str) -> None:
    attach_writable_file(tmp_path, "one").content.write_text("private")
    other = replace(OWNER, **{field: 2 if field == "slot" else "other"})
    assert attach_writable_file(tmp_path, "two", owner=other).content.read_text() == "first"


def test_only_unused_copies_without_writes_are_removed(tmp_path: Path) -> None:
    written, merged, plain, used = (
        attach_writable_file(tmp_path, name, name.encode()) for name in ("a", "b", "c", "d")
    )
    written.content.write_text("only here")
    merged.content.write_text("d")
    store = WrittenFiles(tmp_path / "disk")
    assert store.remove_unchanged([], lambda _: True) == []
    assert plain.content.exists()
    assert [path for _, path in store.remove_unchanged([used.content], lambda _: False)] == [written.content]
    assert set((tmp_path / "disk").glob("*/content")) == {written.content, used.content}
