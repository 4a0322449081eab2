"""Tests every backup operation against every kind of damage to every repository object, in both repository formats.

The objects are listed from the disk, so a new kind is included automatically.
"""

import os
import random
import re
import shutil
import tempfile
from contextlib import aclosing, suppress
from pathlib import Path

import msgspec
import pytest

from consensus.model.recovery_point import PointRetention, RecoveryPoint, VolumeEntry, make_point_id
from consensus.model.stack_backup_contents import StackContents, encode_contents
from hivemind.recovery.export.exportable_point import ExportError
from hivemind.recovery.export.stacks import StackRecoveryPoint
from hivemind.recovery.project_snapshot import add_compose_project_snapshot
from runtime.backups.repository import image_blobs, integrity_check_cache
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader
from runtime.backups.repository.key_file import KEY_FILE
from runtime.backups.repository.repository import Repository
from runtime.registry.digests import compute_digest
from runtime.stores.store import StoreError
from runtime.volumes.archives import encryption
from runtime.volumes.backups import increment_format
from runtime.volumes.backups.dump_format import DumpPacker
from tests.hivemind.recovery.test_stack_export import SHOP
from tests.support.damage import DAMAGES, damage_object, emulate_bad_sectors
from tests.support.repositories import PASSPHRASE, make_repository
from tests.support.restic import restore_with_restic, run_restic

pytestmark = [pytest.mark.slow, pytest.mark.needs("restic"), pytest.mark.timeout(900)]
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)
CONTENTS = encode_contents(msgspec.convert(SHOP, StackContents))


def make_random_bytes(seed):
    return random.Random(seed).randbytes(3000)


def list_files(number):
    """Return the volume of a point. One pack has both a file that later points share, and one that they do not."""
    return {"shared/file": make_random_bytes("shared"), "own": make_random_bytes(number)}


def read_files(root):
    return {str(path.relative_to(root)): path.read_bytes() for path in Path(root).rglob("*") if path.is_file()}


def stream_chunks(data):
    async def pieces():
        yield data

    return aclosing(pieces())


class BackedUpStack:
    """A stack with a volume, a dump, a project folder's checksums and an image."""

    def __init__(self, repository, home, writes_restic):
        self.repository, self.home, self.writes_restic = repository, home, writes_restic
        self.target, self.restic = home / "target", home / "target/clusters/first/restic/shop"
        (home / "volume/shared").mkdir(parents=True)
        (home / "volume/shared/file").write_bytes(make_random_bytes("shared"))
        self.restart()

    def restart(self):
        self.repository = Repository(self.repository.location, self.repository.key, "first", self.home / "cache")
        self.repository.writes_restic = self.writes_restic

    def make_directory(self):
        return Path(tempfile.mkdtemp(dir=self.home))

    async def back_up(self, number, *, after_failed_test=False):
        repository, run = self.repository, make_point_id(number * 60, "")
        (self.home / "volume/own").write_bytes(make_random_bytes(number))
        previous = await repository.find_previous("shop", "files")
        # In restic's format, the marks of the failed test must be enough.
        is_doubtful = after_failed_test and not self.writes_restic
        async with repository.begin_files("shop", run, previous, volume="files", is_doubtful=is_doubtful) as backup:
            await backup.upload(self.home / "volume")
            files = await backup.finish()
        async with stream_chunks(DumpPacker("zstd").pack(make_random_bytes("dump"), is_last=True)) as pieces:
            dump = await repository.write_dump("shop", run, pieces, volume="rows")
        image, folder = (
            make_random_bytes("image")[:2000] + make_random_bytes(number)[:1000],
            await BlobFolder.open(repository),
        )
        async with stream_chunks(image) as pieces:
            await folder.write_with_digest(pieces, compute_digest(image), len(image))
        sync = await repository.write_record("shop", run, "sync", b"checksums")
        volumes = (
            VolumeEntry(name="files", consistency="stopped", data=files, sync_base=sync),
            VolumeEntry(name="rows", consistency="dump", data=dump, dump="postgres"),
        )
        point = RecoveryPoint(
            id=run,
            incarnation="first",
            name="shop",
            at_s=number * 60,
            number=number,
            volumes=volumes,
            images=(compute_digest(image),),
        )
        if self.writes_restic:
            point, _ = await add_compose_project_snapshot(repository, point, CONTENTS)
        return await repository.write_point(point, CONTENTS)

    async def prune(self, keep=ONE):
        """Prune as the leader does, and return the findings. Damage may pause a prune."""
        with suppress(RepositoryDamaged):
            await self.repository.prune("shop", keep, before_s=3600)
        with suppress(RepositoryDamaged):
            await ImageBlobReader(self.repository).require_blobs_present(
                points := await self.repository.list_own_points_strictly()
            )
            needed = {digest for each in points for digest in each.image_blobs}
            await (await BlobFolder.open(self.repository)).prune(needed.__contains__)
        return await self.repository.survey("shop", before_s=3600, is_doubtful=True)

    async def restore(self, point):
        """Restore and export a point exactly, or return the error."""
        try:
            await self.repository.check_point(point)
            await self.repository.restore_files(point, point.volumes[0], copy := self.make_directory())
            assert read_files(copy) == list_files(point.number)
            assert await self.repository.read_record(point, point.volumes[0].sync_base) == b"checksums"
            assert await self.export(point, salvages=False) == []
            await ImageBlobReader(self.repository).check(point.images[0])
        except (RepositoryDamaged, ExportError) as error:
            return str(error)
        return ""

    async def verify(self, point):
        try:
            await StackRecoveryPoint(self.repository, point).verify()
        except ExportError as error:
            return str(error)
        return ""

    async def export(self, point, *, salvages):
        """Return the paths that the export calls damaged. All others must be exact."""
        export = StackRecoveryPoint(self.repository, point)
        export.salvages = salvages
        await export.extract(root := self.make_directory() / "export")
        expected = {f"volumes/files/{path}": data for path, data in list_files(point.number).items()}
        expected |= {"dumps/rows.sql": make_random_bytes("dump")}
        expected |= {} if "compose.yaml" in export.damaged_files else {"stack.json": CONTENTS}
        found = read_files(root)
        for path, data in expected.items():
            assert (found.get(path) == data) != path.startswith(tuple(export.damaged_files)), path
        return list(export.damaged_files)


@pytest.fixture
async def backed_up_stack(request, tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(increment_format, "SETTLED_S", 60)
    monkeypatch.setattr(image_blobs, "PART_BYTES", 2000)
    if request.param == "large":
        monkeypatch.setattr(integrity_check_cache, "SMALL_COST", 0)
    emulate_bad_sectors(monkeypatch, tmp_path / "target")
    return BackedUpStack(await make_repository(tmp_path / "target"), tmp_path, request.param != "old")


async def check_key_file(site, damage):
    damage_object(site.target / KEY_FILE, damage)
    with pytest.raises(StoreError, match=KEY_FILE):
        await site.back_up(3)
    with pytest.raises(StoreError, match=KEY_FILE):
        await site.repository.survey("shop", before_s=3600)
    await site.repository.change_passphrase(PASSPHRASE)
    assert await site.restore(await site.back_up(3)) == ""


async def check_object(site, pinned, path, damage):
    await site.prune(PointRetention())
    original = damage_object(path, damage)
    # Nobody has noticed the damage yet.
    await site.back_up(3)
    lost = await site.export(pinned, salvages=True)
    assert len({each.partition("/")[0] for each in lost}) <= 1
    assert "compose.yaml" not in lost or not site.writes_restic
    errors = [await site.restore(pinned), await site.verify(pinned)]
    # An image is named by its digest.
    name = re.sub(r"^sha256-|\.parts$", "", path.name)
    assert all(name in each for each in errors if each), errors
    await site.prune()

    newest = await site.back_up(4, after_failed_test=any(errors))
    findings = await site.prune()
    assert [await site.restore(newest), await site.verify(newest)] == ["", ""]
    reported = findings.damaged | findings.orphans
    assert reported.keys() <= {pinned.id, *(make_point_id(60 * each, "") for each in (2, 3) if not site.writes_restic)}
    error = await site.restore(pinned) or await site.verify(pinned)
    if not error:
        assert pinned.id not in reported
    elif path.parent.name == "points" and not path.exists():
        assert pinned.id in findings.orphans
    else:
        assert name in str(findings.damaged[pinned.id]), error
    if site.writes_restic:
        assert read_files(restore_with_restic(site.restic, newest.id, "files", site.make_directory())) == list_files(4)

    if damage == "absent for a while":
        if not path.exists():
            path.write_bytes(original)
        assert await site.restore(pinned) == ""
        findings = await site.prune()
        assert (findings.damaged, findings.orphans) == ({}, {})
        assert await site.verify(pinned) == ""

    # Once a person has deleted the damaged point, nothing of the damage remains.
    doomed = next((each for each in await site.repository.find_orphans_and_damaged() if each.id == pinned.id), pinned)
    await site.repository.set_pinned(doomed, is_pinned=False)
    await site.repository.remove_point(doomed)
    findings = await site.prune()
    assert (findings.checked, findings.damaged, findings.orphans) == ({newest.id}, {}, {})
    assert {each.name for each in site.target.glob("*/*/data/shop/*")} == newest.objects.keys()
    if site.writes_restic:
        assert "no errors" in run_restic(site.restic, "check", "--read-data")
    else:
        assert await site.restore(newest) == ""


def list_cases():
    """The default run has the largest object of a few kinds; the soak run has every object."""
    yield "restic", "unreadable", "*/restic/shop/data/*/*"
    yield "restic", "absent for a while", "*/points/shop.????????T??????Z-??????"
    yield "restic", "corrupt", "*.contents"
    yield "large", "missing", "*/restic/shop/data/*/*"
    yield "old", "unreadable", "*.blocks"
    for kind in ("restic", "old", "large"):
        yield from (pytest.param(kind, damage, "", marks=pytest.mark.soak) for damage in DAMAGES)


@pytest.mark.parametrize(("backed_up_stack", "damage", "sample"), list(list_cases()), indirect=["backed_up_stack"])
@pytest.mark.guarantee
async def test_repository_damage_is_isolated_and_reported(backed_up_stack, damage, sample):
    pinned = await backed_up_stack.back_up(1)
    await backed_up_stack.repository.set_pinned(pinned, is_pinned=True)
    paths = sorted(path for path in backed_up_stack.target.rglob(sample or "*") if path.is_file())
    # An empty marker has no byte to corrupt.
    paths = [path for path in paths if damage != "corrupt" or path.stat().st_size]
    assert (pinned.project is not None) == backed_up_stack.writes_restic
    await backed_up_stack.back_up(2)
    shutil.copytree(backed_up_stack.target, backed_up_stack.home / "intact")
    failures = []
    for path in [max(paths, key=os.path.getsize)] if sample else paths:
        shutil.rmtree(backed_up_stack.target)
        shutil.copytree(backed_up_stack.home / "intact", backed_up_stack.target)
        backed_up_stack.restart()
        try:
            await (
                check_key_file(backed_up_stack, damage)
                if path.name == KEY_FILE
                else check_object(backed_up_stack, pinned, path, damage)
            )
        except Exception as error:
            error.add_note(f"{path.relative_to(backed_up_stack.target)} is {damage}")
            failures.append(error)
    if failures:
        raise ExceptionGroup("damage was mishandled", failures)
