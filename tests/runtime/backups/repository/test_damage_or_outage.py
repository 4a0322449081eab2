"""Tests how the repository distinguishes a damaged object from a store outage."""

import os
import random

import pytest

from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.repository import Repository
from runtime.stores import retries, s3_store
from runtime.stores.location import S3Location
from runtime.stores.retries import StoreUnavailable
from tests.support.damage import BAD_SECTOR, emulate_bad_sectors
from tests.support.faulty_s3 import serve_faulty_s3
from tests.support.repositories import back_up

pytestmark = pytest.mark.slow


@pytest.fixture
async def recovery_point(repository, tmp_path):
    (tmp_path / "copy").mkdir()
    (root := tmp_path / "volume").mkdir()
    for number in range(3):
        (root / str(number)).write_bytes(random.Random(number).randbytes(200_000))
    return await back_up(repository, "shop", {"data": root})


@pytest.fixture
def pack(recovery_point, tmp_path):
    return max(tmp_path.glob("repository/*/*/restic/shop/data/*/*"), key=os.path.getsize)


@pytest.mark.parametrize("fault", ["403 InvalidObjectState", "500 InternalError"])
async def test_an_object_is_replaced_only_if_other_objects_are_readable(
    repository, recovery_point, pack, tmp_path, monkeypatch, fault
):
    monkeypatch.setattr(retries, "RETRY_S", 0)
    monkeypatch.setattr(s3_store, "ATTEMPTS", 1)
    with serve_faulty_s3(tmp_path / "repository") as s3:
        remote = Repository(S3Location(s3.target, "secret"), repository.key, "first")
        s3.unreadable = {each.name: fault for each in tmp_path.rglob("*")}
        with pytest.raises(StoreUnavailable):
            await remote.restore_files(recovery_point, recovery_point.volumes[0], tmp_path / "copy", lost=[])
        with pytest.raises(StoreUnavailable):
            await remote.survey("shop", before_s=0)
        assert not await remote.has_marked_damage("shop")

        s3.unreadable = {pack.name: fault}
        with pytest.raises(RepositoryDamaged, match=f"{pack.name} is unreadable .*{fault[4:]}"):
            await remote.verify_objects(recovery_point, [pack.name])
        assert pack.name in (await remote.survey("shop", before_s=0)).damaged[recovery_point.id][0]
        await back_up(remote, "shop", {"data": tmp_path / "volume"})
        await remote.restore_files(recovery_point, recovery_point.volumes[0], tmp_path / "copy")


async def test_a_bad_sector_affects_only_its_file(repository, recovery_point, pack, tmp_path, monkeypatch):
    with pack.open("r+b") as file:
        file.seek(300_000)
        file.write(BAD_SECTOR)
    emulate_bad_sectors(monkeypatch, tmp_path / "repository")
    await repository.restore_files(recovery_point, recovery_point.volumes[0], tmp_path / "copy", lost=(lost := []))
    assert lost == ["1"]
