"""Tests that recovery points stay restorable, also by restic, when a backup or prune is killed or paused."""

import errno
import itertools
import os
import random
import shutil
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from consensus.model.recovery_point import PointRetention, make_point_id, parse_time_from_point_id
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.manifests import Manifests
from runtime.backups.repository.pruning import RESUMABLE_S
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic import packs, pruning
from runtime.stores import directory_store
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.store import StoreError
from runtime.volumes.backups import increment_format
from tests.support.repositories import back_up
from tests.support.restic import describe_tree, restore_with_restic, run_restic

pytestmark = [pytest.mark.slow, pytest.mark.needs("restic")]
DAY_S = 86_400
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)
before_request = ContextVar("before_request", default=None)
"""An async function that gets the name of each request to the store, and so can pause or fail it."""


class Site:
    """A stack whose volume is one of two directories. They share a quarter of their files."""

    def __init__(self, repository, home):
        self.repository, self.home, self.expected = repository, home, {}
        self.runs = []
        self.target, self.folder = home / "repository", home / "repository/clusters/first/restic/shop"
        for version, numbers in (("old", (0, 1, 2, 3)), ("new", (0, 4, 5, 6))):
            (home / version).mkdir()
            for number in numbers:
                (home / version / str(number)).write_bytes(random.Random(number).randbytes(10_000))

    def open(self):
        return Repository(self.repository.location, self.repository.key, "first", self.home / "cache")

    async def back_up(self, version, day):
        self.expected[day * DAY_S] = describe_tree(self.home / version)
        self.runs.append(run := make_point_id(day * DAY_S, str(len(self.runs))))
        return await back_up(self.open(), "shop", {"data": self.home / version}, at_s=day * DAY_S, point_id=run)

    async def prune(self, day, keep=ONE, **options):
        """The latest backups count as failed unless they have a manifest, as after a change of the leader."""
        failed = {parse_time_from_point_id(run): run for run in self.runs[1:]}.values()
        await self.open().prune("shop", keep, before_s=day * DAY_S, failed=failed, **options)

    def save(self, name):
        shutil.copytree(self.target, self.home / "saved" / name, copy_function=os.link)

    def load(self, name):
        shutil.rmtree(self.target)
        shutil.copytree(self.home / "saved" / name, self.target, copy_function=os.link)

    def measure(self):
        return sum(each.stat().st_size for each in self.folder.glob("data/*/*"))

    async def check(self, *, with_restic=True):
        points, copy = (await self.open().list_points()).points, self.home / "copy"
        assert points
        for point in points:
            copy.mkdir()
            await self.open().restore_files(point, point.volumes[0], copy)
            assert describe_tree(copy) == self.expected[point.at_s]
            shutil.rmtree(copy)
        if with_restic:
            assert "no errors" in run_restic(self.folder, "check", "--read-data")
            restored = restore_with_restic(self.folder, points[0].id, "data", copy)
            assert describe_tree(restored) == self.expected[points[0].at_s]
            shutil.rmtree(copy)


@pytest.fixture
def site(repository, tmp_path, monkeypatch):
    async def request(method, store, *arguments):
        if (hook := before_request.get()) is not None:
            await hook(method.__name__)
        return await method(store, *arguments)

    async def remove_singly(store, names):
        for name in names:
            await request(remove_many, store, [name])

    async def run_directly(function, *arguments):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    remove_many = DirectoryStore.remove_many
    for name in ("write", "stored", "list_nested", "read_range"):
        method = getattr(DirectoryStore, name)
        monkeypatch.setattr(DirectoryStore, name, lambda *arguments, method=method: request(method, *arguments))
    monkeypatch.setattr(DirectoryStore, "remove_many", remove_singly)
    # Each request to the store is then atomic, and cheap.
    monkeypatch.setattr(
        directory_store, "trio", SimpleNamespace(to_thread=SimpleNamespace(run_sync=run_directly), Path=trio.Path)
    )
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(packs, "PACK_BYTES", 35_000)
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)
    return Site(repository, tmp_path)


async def run_hooked(hook, function):
    token = before_request.set(hook)
    try:
        return await function()
    finally:
        before_request.reset(token)


async def test_the_repository_survives_a_kill_at_each_step_of_a_backup_and_a_prune(site):
    await site.back_up("old", 1)
    steps = []

    async def save(request):
        if request in ("write", "remove_many"):
            site.save(str(len(steps)))
            steps.append(request)

    await run_hooked(save, partial(site.back_up, "new", 2))
    await run_hooked(save, partial(site.prune, 3))
    assert len(steps) > 20
    for number in range(len(steps)):
        site.load(str(number))
        await site.check()
        await site.back_up("new", 4)
        await site.prune(5)
        await site.check(with_restic=False)
        assert site.measure() < 45_000
        assert [len(list(site.folder.glob(f"{each}/*"))) for each in ("snapshots", "marks")] == [1, 0]
        assert len(list(site.folder.glob("index/*"))) == len(list(site.folder.glob("data/*/*")))


async def pause_at_each_step(site, paused, meanwhile, stride):
    """Run `meanwhile` before one request of `paused` after the other. Only what is paused may fail."""
    site.save("start")
    for step in itertools.count(0, stride):
        site.load("start")
        left, has_run = step, trio.Event()

        async def pause(request, has_run=has_run):
            nonlocal left
            left -= request != "read_range"
            if left == -1 and request != "read_range":
                await run_hooked(None, meanwhile)
                has_run.set()
            elif left < 0:
                await has_run.wait()

        with suppress(StoreError):
            await run_hooked(pause, paused)
        if left >= 0:
            break
        assert has_run.is_set()
        await site.check()
    return step


STRIDES = [3, pytest.param(1, marks=pytest.mark.soak)]


@pytest.mark.parametrize("stride", STRIDES)
async def test_a_former_leader_that_keeps_pruning_loses_no_data(site, stride):
    """Meanwhile its successor backs up the very blobs that it has found unused, and prunes those that it has copied."""

    async def succeed():
        await site.back_up("old", 4)
        await site.prune(5)

    await site.back_up("old", 1)
    await site.back_up("new", 2)
    assert await pause_at_each_step(site, partial(site.prune, 3), succeed, stride) > 40


@pytest.mark.parametrize("stride", STRIDES)
async def test_a_prune_that_mistakes_a_running_backup_for_failed_is_safe(site, stride):
    """As with a clock that is ahead. The backup may fail, but leaves no point without its data."""
    await site.back_up("old", 1)
    await site.back_up("new", 2)
    prune = partial(site.prune, 9, resumes=False)

    async def back_up_and_tidy():
        try:
            await site.back_up("old", 3)
        except StoreError:
            # As the leader does after a failure.
            await prune()

    assert await pause_at_each_step(site, back_up_and_tidy, prune, stride) > 10


@pytest.mark.parametrize("is_pruned", [False, True])
async def test_deleting_a_snapshot_just_before_its_manifest_is_written_is_safe(site, monkeypatch, is_pruned):
    async def write_late(manifests, point):
        if is_pruned:
            await site.prune(9, resumes=False)
        else:
            (site.folder / "snapshots" / min(point.snapshots)).unlink()
        await write(manifests, point)

    await site.back_up("old", 1)
    write = Manifests.write
    monkeypatch.setattr(Manifests, "write", write_late)
    with suppress(RepositoryDamaged):
        await site.back_up("new", 2)
    assert len((await site.open().list_points()).points) == 2 - is_pruned
    await site.check()


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 100))])
async def test_random_interleavings_of_backups_and_prunes_are_safe(site, monkeypatch, seed):
    monkeypatch.setattr(pruning, "MAX_SMALL_PACKS", seed % 4)
    rng, waiting, running = random.Random(seed), [], 0

    async def wait_for_turn(_):
        waiting.append(event := trio.Event())
        await event.wait()

    async def run(function):
        nonlocal running
        with suppress(StoreError):
            await run_hooked(wait_for_turn, function)
        running -= 1

    await site.back_up("old", 1)
    for day in range(2, 8, 2):
        work = [partial(site.back_up, rng.choice(["old", "new"]), day + each) for each in (0, 1)]
        work += [partial(site.prune, day + rng.choice([0, 2]), resumes=False) for _ in range(2)]
        running, order = len(work), rng.sample(work, len(work))
        async with trio.open_nursery() as nursery:
            while running:
                if order and (not waiting or rng.random() < 0.05):
                    nursery.start_soon(run, order.pop())
                await trio.testing.wait_all_tasks_blocked(0.001)
                if waiting:
                    waiting.pop(-1 if rng.random() < 0.8 else 0).set()
        await site.check(with_restic=False)
    await site.back_up("new", 9)
    await site.prune(10)
    await site.check()


async def test_a_restore_finds_blobs_that_a_concurrent_prune_repacks(site):
    await site.back_up("old", 1)
    point, copy = await site.back_up("new", 2), site.home / "copy"
    site.save("start")
    for step in range(12):
        site.load("start")
        copy.mkdir()
        requests = itertools.count()

        async def prune(_, step=step, requests=requests):
            if next(requests) == step:
                await run_hooked(None, partial(site.prune, 3))

        await run_hooked(prune, partial(site.open().restore_files, point, point.volumes[0], copy))
        assert describe_tree(copy) == site.expected[point.at_s]
        shutil.rmtree(copy)


@pytest.mark.parametrize("end", ["resumed", "too old", "full"])
async def test_the_uploads_of_a_failed_backup_stay_for_the_next_one(site, monkeypatch, end):
    async def refuse(*_):
        raise StoreError("interrupted")

    def fill_up(out):
        if out.tell():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return 0

    await site.back_up("old", 1)
    before = site.measure()
    with monkeypatch.context() as patch:
        patch.setattr(Repository, "write_point", refuse)
        with pytest.raises(StoreError):
            await site.back_up("new", 2)
    if end == "full":
        monkeypatch.setattr(directory_store, "_fsync_and_get_size", fill_up)
    await site.prune(3 + (RESUMABLE_S / DAY_S if end == "too old" else 0))
    if end == "resumed":
        assert (await site.back_up("new", 4)).added_bytes < 500
    else:
        assert site.measure() == before
    await site.check()


async def test_a_backup_deletes_and_overwrites_nothing(site):
    await site.back_up("old", 1)
    before = {each: each.stat().st_ino for each in site.target.rglob("*")}
    await site.back_up("new", 2)
    assert {each: each.stat().st_ino for each in before} == before
