"""Tests that WAL archive verification excludes all restore times that need a damaged or deleted object."""

import pytest

from runtime.databases import wal_archive as archive_module
from runtime.databases.archive_verification import verify_archive
from runtime.stores.store import StoreError
from runtime.volumes.results import ArchiveRefused
from tests.runtime.databases.test_wal_archiver import LINE, SEGMENT, SYSTEM, Scenario, open_archive

pytestmark = pytest.mark.slow
OBJECTS = 14


@pytest.fixture
def scenario(tmp_path, monkeypatch):
    monkeypatch.setattr(archive_module, "_SEGMENT_SIZES", [SEGMENT])
    return Scenario(tmp_path / "target")


async def fill_archive(scene):
    """Make three base backups with WAL between them, and return all objects."""
    for sizes in ((SEGMENT,), (SEGMENT,), (SEGMENT, 10)):
        await scene.back_up()
        for size in sizes:
            await scene.send(size)
    return sorted(path for path in scene.root.rglob("*") if path.is_file())


async def verify(scene, archiver=None):
    """Return the problem; "" if there is none. A whole backup is empty here."""

    async def check_backup(name):
        if (scene.root / "nightly" / name).read_bytes():
            raise ArchiveRefused(f"{name} is damaged")

    try:
        await verify_archive(open_archive(scene.root), line=LINE, check_backup=check_backup, archiver=archiver)
    except ArchiveRefused as error:
        return str(error)
    return ""


async def list_restorable_times(scene):
    """Return the offered times, each of which must have a chain whose objects are all whole."""
    archive, offered = open_archive(scene.root), set()
    catalog, history = await archive.read_catalog(), await archive.name_history(LINE, SYSTEM)
    whole = set()
    for entry in catalog.list_entries(history):
        try:
            await archive.read(entry)
        except StoreError:
            continue
        whole.add(entry)
    for at_s in range(int(scene.server.now_s) + 1):
        if chains := list(catalog.iterate_chains_to(history, at_s)):
            usable = (each for each in chains if not (scene.root / "nightly" / each.backup).read_bytes())
            assert any(whole.issuperset([each.base, *each.list_chunks_until(at_s)]) for each in usable), at_s
            offered.add(at_s)
    return offered


@pytest.mark.parametrize("number", range(OBJECTS))
@pytest.mark.parametrize(
    ("fault", "is_running"),
    [("damaged", True), pytest.param("damaged", False, marks=pytest.mark.soak), ("deleted", True)],
)
async def test_each_listed_time_can_be_restored_afterwards(scenario, number, fault, is_running):
    async with scenario.archiving() as archiver:
        paths = await fill_archive(scenario)
        assert len(paths) <= OBJECTS
        before, path = await list_restorable_times(scenario), paths[number % len(paths)]
        path.write_bytes(b"x" * 64) if fault == "damaged" else path.unlink()
        scenario.orders = 0
        problem = await verify(scenario, archiver if is_running else None)
        lost = before - await list_restorable_times(scenario)
        # A deleted backup looks like one that has expired.
        assert problem or not lost or (fault, path.parent.name) == ("deleted", "nightly")
        if problem and is_running:
            await archiver.flush()
            assert scenario.gaps
            assert scenario.orders
            await scenario.back_up()
            at_s = await scenario.send(10)
            assert await verify(scenario, archiver) == ""
            assert at_s in await list_restorable_times(scenario)


async def test_a_complete_archive_passes(scenario):
    async with scenario.archiving() as archiver:
        paths = await fill_archive(scenario)
        assert await verify(scenario, archiver) == ""
    assert all(path.exists() for path in paths)
    assert (scenario.gaps, list(scenario.root.rglob("*.damaged"))) == ([], [])


@pytest.mark.parametrize(("place", "fails_again"), [(2, False), (-2, True)])
async def test_a_gap_is_detected_without_an_archiver_and_reported_until_the_next_base_backup(
    scenario, place, fails_again
):
    async with scenario.archiving():
        await fill_archive(scenario)
    scenario.list_chunks()[place].unlink()
    assert "WAL is missing after" in await verify(scenario)
    assert bool(await verify(scenario)) == fails_again


async def test_a_repaired_object_is_valid_again(scenario):
    async with scenario.archiving():
        await fill_archive(scenario)
    before, path = await list_restorable_times(scenario), scenario.list_chunks()[2]
    whole = path.read_bytes()
    path.write_bytes(whole[:-9])
    assert f"{path.name} is damaged" in await verify(scenario)
    assert await list_restorable_times(scenario) < before
    path.write_bytes(whole)
    assert await verify(scenario) == ""
    assert await list_restorable_times(scenario) == before


async def test_wal_of_the_current_segment_is_sent_again(scenario):
    """A new base backup alone would not help: it needs its whole first segment."""
    async with scenario.archiving() as archiver:
        await scenario.back_up()
        at_s, path = await scenario.send(10), scenario.list_chunks()[-1]
        await scenario.send(10)
        path.write_bytes(b"")
        assert await verify(scenario, archiver)
        await archiver.flush()
        assert archiver.status.until_s
    assert await scenario.can_restore(at_s)


async def test_damage_markers_expire_with_their_objects(scenario):
    async with scenario.archiving() as archiver:
        await fill_archive(scenario)
        path = scenario.list_chunks()[0]
        path.write_bytes(b"")
        assert await verify(scenario, archiver)
        for backup in scenario.backups:
            backup.unlink()
        await scenario.back_up()
    assert (path.exists(), list(scenario.root.rglob("*.damaged"))) == (False, [])
