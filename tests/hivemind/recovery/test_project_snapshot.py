"""Tests that stock restic can restore a stack's project, also after it prunes a copy of the repository."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from consensus.model.recovery_point import RecoveryPoint, VolumeEntry, make_point_id
from consensus.model.stack_backup_contents import StackContents, encode_contents
from hivemind.recovery.export.exportable_point import ExportError
from hivemind.recovery.export.stacks import StackRecoveryPoint
from hivemind.recovery.project_snapshot import add_compose_project_snapshot
from runtime.backups.repository.restic import store
from runtime.volumes.archives import encryption
from tests.hivemind.recovery.test_stack_export import SHOP, WEB
from tests.support.repositories import PASSPHRASE, make_repository
from tests.support.restic import run_restic

pytestmark = [pytest.mark.slow, pytest.mark.needs("restic")]
FOLDER = Path("backups/clusters/first/restic/shop")
MOUNTS = {
    "secrets": [*WEB["secrets"][:1], {"name": "key", "mode": "0444", "uid": 999}],
    "volumes": [{"name": "data", "mount_path": "/data", "sub_path": "it's/below"}],
}
STACK = SHOP | {"apps": SHOP["apps"] | {"web": WEB | MOUNTS}}


@pytest.fixture
async def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.chdir(tmp_path)
    os.mkdir("source")
    return await make_repository(tmp_path / "backups")


def fill_source(text):
    Path("source/file").write_text(text)
    return Path("source")


async def back_up(repository, at_s=0, stack=STACK, *, complete=True):
    """Return the point and its warning. One volume has the name of the project's directory."""
    point_id, entries = make_point_id(at_s, ""), []
    for name in ("data", "project"):
        async with repository.begin_files("shop", point_id, None, volume=name) as backup:
            backup.is_incomplete = not complete
            await backup.upload(fill_source(f"{name} {at_s}"))
            entries.append(VolumeEntry(name=name, consistency="stopped", data=await backup.finish()))
    point = RecoveryPoint(
        id=point_id, incarnation="first", name="shop", at_s=at_s, volumes=tuple(entries), complete=complete
    )
    contents = encode_contents(msgspec.convert(stack, StackContents))
    point, warning = await add_compose_project_snapshot(repository, point, contents)
    return await repository.write_point(point, contents), warning


def describe_files(root):
    return {
        str(path.relative_to(root)): (path.stat().st_mode & 0o777, path.stat().st_uid, path.read_bytes())
        for path in Path(root).rglob("*")
        if path.is_file()
    }


def run_command(*command):
    environment = os.environ | {"RESTIC_REPOSITORY": str(FOLDER), "RESTIC_PASSWORD": PASSPHRASE}
    environment["RESTIC_CACHE_DIR"] = "cache"
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def restore_project():
    run_restic(FOLDER, "restore", "latest", "--host", "shop", "--tag", "hivemind:project", "--target", "out")
    assert not [path for path in Path("out").rglob("*") if path.stat().st_mode & 0o077]
    return run_command("sh", "out/project/restore.sh")


async def test_restic_returns_the_export_of_the_newest_complete_recovery_point_even_after_forget(repository):
    await back_up(repository, 0)
    point, warning = await back_up(repository, 60)
    incomplete, _ = await back_up(repository, 120, complete=False)
    await StackRecoveryPoint(repository, point).extract(Path("export"))

    assert run_command("restic", "forget", "--keep-daily", "1", "--prune").returncode == 0
    tags = {each["id"]: each["tags"] for each in json.loads(run_restic(FOLDER, "snapshots", "--json"))}
    assert tags.keys() == {*point.snapshots, *incomplete.snapshots}
    assert {name for name in tags if "hivemind:incomplete" in tags[name]} == incomplete.snapshots.keys()

    done = restore_project()
    assert (done.returncode, warning) == (0, ""), done.stderr
    assert "newer data" not in done.stderr
    os.remove("out/project/restore.sh")
    assert describe_files("out/project") == describe_files("export")
    assert os.listdir("out/project/volumes/data/it's") == ["below"]
    for number, selection in enumerate(((), ("--path", "/volume", "--tag", "project"))):
        run_restic(FOLDER, "restore", "latest", *selection, "--target", number)
        assert os.listdir(str(number)) == ["volume"]


async def test_the_script_refuses_a_mount_that_leaves_its_volume(repository, tmp_path):
    os.symlink(tmp_path, "source/it's")
    await back_up(repository)
    done = restore_project()
    assert (done.returncode, "leads out of volumes/data" in done.stderr, "below" in os.listdir()) == (1, True, False)


async def test_missing_snapshots_of_every_release_are_rewritten(repository, monkeypatch):
    def describe_as_0_7(stack, point_id, name, tree, **_):
        origin = {"paths": ["/volume"], "hostname": stack, "username": "hivemind"}
        return {"time": "1970-01-01T00:00:00.000000000Z", "tree": tree, **origin, "tags": [point_id, name]}

    with monkeypatch.context() as patch:
        patch.setattr(store, "make_snapshot_document", describe_as_0_7)
        points = [(await back_up(repository))[0]]
    points += [(await back_up(repository, 60))[0], (await back_up(repository, 120, complete=False))[0]]
    before = describe_files(FOLDER / "snapshots")
    shutil.rmtree(FOLDER / "snapshots")
    await repository._restic.open("first", "shop", is_writable=True).write_missing_snapshots(points, ())
    assert (describe_files(FOLDER / "snapshots"), len(before)) == (before, 9)


async def test_no_secrets_are_stored_while_another_password_opens_the_volumes(repository):
    await back_up(repository)
    (key,) = os.listdir(FOLDER / "keys")
    shutil.copy(FOLDER / "keys" / key, FOLDER / "keys" / ("a" * 64))
    point, warning = await back_up(repository, 60)
    assert (point.project, "restic key aaaaaaaa" in warning) == (None, True)
    (FOLDER / "keys" / ("a" * 64)).rename("key")  # restic rejects a key file whose name is not its checksum.
    assert f"{point.id} has newer data" in restore_project().stderr
    os.rename("key", FOLDER / "keys" / ("a" * 64))
    await repository.change_passphrase(PASSPHRASE)
    assert (await back_up(repository, 120))[0].project


async def test_a_stack_that_compose_cannot_express_is_still_backed_up(repository):
    point, warning = await back_up(
        repository, stack=STACK | {"secrets": {"key": {"versions": [{"number": 1, "value": b"\xff"}]}}}
    )
    assert (point.project, point.complete, "restic cannot restore" in warning) == (None, True, True)


async def test_a_damaged_project_fails_only_the_verification_and_is_replaced(repository):
    point, _ = await back_up(repository)
    sizes = await repository.list_objects(msgspec.structs.replace(point, volumes=(), contents=None))
    name = max(sizes, key=sizes.get)
    pack = FOLDER / "data" / name[:2] / name
    pack.write_bytes(bytes(20) + pack.read_bytes()[20:])
    with pytest.raises(ExportError, match=name):
        await StackRecoveryPoint(repository, point).verify()
    await StackRecoveryPoint(repository, point).extract(Path("export"))
    await StackRecoveryPoint(repository, (await back_up(repository, 60))[0]).verify()
