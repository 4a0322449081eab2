"""Tests which of a PHP site's files are saved, and that their copy is exact."""

import io
import os
import random
import tarfile
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from runtime.engine.errors import EngineError
from runtime.volumes.layers import container_copy, site_archive
from runtime.volumes.layers.data_detection import find_application_data
from runtime.volumes.layers.site_selection import list_parent_folders, select_site_files
from tests.support.stack_site import write_files

WRITTEN = {"app/config.php": "x", "app/wp/plugins/new/" + "n" * 120: "y" * 700_000, "app/wp/plugins/old/a.php": ""}
OTHERS = {"app/cache/a.php": "", "app/thumbnails/a.php": "", "app/mounted.php": "", "tmp/session": ""}
SKIPPED = ["/app/thumbnails", "/app/mounted.php"]


def list_changes(names):
    return {folder: False for name in names for folder in list_parent_folders(f"/{name}")} | {
        f"/{name}": True for name in names
    }


class FolderEngine:
    """Has one container, whose files are below `root`. Reading the path `broken` fails halfway."""

    def __init__(self, root):
        self.root, self.broken = root, ""

    @asynccontextmanager
    async def read_files(self, engine_id, path):
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
            tar.add(self.root / path[1:], os.path.basename(path))
        yield Chunks(packed.getvalue(), is_broken=path == self.broken)


class Chunks:
    def __init__(self, data, *, is_broken):
        self._rest, self._is_broken = io.BytesIO(data), is_broken

    async def __anext__(self):
        await trio.lowlevel.checkpoint()
        if self._is_broken and self._rest.tell():
            raise EngineError("connection reset")
        if chunk := self._rest.read(4096):
            return chunk
        raise StopAsyncIteration


@pytest.fixture
def engine(tmp_path, monkeypatch):
    write_files(tmp_path / "container", {**WRITTEN, **OTHERS, "app/index.php": "", "app/wp/plugins/own.php": ""})
    (tmp_path / "volume").mkdir()
    monkeypatch.setattr(container_copy, "is_reachable", lambda _: True)
    monkeypatch.setattr(container_copy, "os", SimpleNamespace(geteuid=lambda: 0))
    monkeypatch.setattr(os, "sync", lambda: None)
    return FolderEngine(tmp_path / "container")


async def copy(engine, selection):
    folder = engine.root.with_name("volume")
    await site_archive.copy_into_volume(engine, "c1", selection, SimpleNamespace(name="v", path=str(folder)), {})
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


async def test_the_copy_has_only_the_written_files_and_the_modes_of_their_folders(engine, tmp_path):
    (engine.root / "app/wp").chmod(0o770)
    os.link(engine.root / "app/wp/plugins/old/a.php", engine.root / "app/wp/plugins/old/b.php")
    written = WRITTEN | {"app/wp/plugins/old/b.php": ""}
    assert await copy(engine, select_site_files(list_changes(written | OTHERS), SKIPPED)) == written
    assert (tmp_path / "volume/app/wp").stat().st_mode & 0o777 == 0o770


async def test_a_failed_read_fails_the_copy(engine):
    engine.broken = "/app/wp/plugins/new/" + "n" * 120
    with pytest.raises(EngineError, match="connection reset"):
        await copy(engine, select_site_files(list_changes(WRITTEN), []))


async def test_the_digest_depends_on_contents_and_not_on_times(engine):
    selection = select_site_files(list_changes(WRITTEN), [])
    digests = []
    for text in "xxz":
        (engine.root / "app/config.php").write_text(text)
        os.utime(engine.root / "app/config.php", (len(digests), len(digests)))
        digests.append(await site_archive.compute_digest(engine, "c1", selection))
    assert "" != digests[0] == digests[1] != digests[2]
    (engine.root / "app/uploads").mkdir()
    empty = select_site_files({"/app": False, "/app/uploads": True}, [])
    assert (empty.roots, await site_archive.compute_digest(engine, "c1", empty)) == (("/app/uploads",), "")


def test_files_beyond_the_listed_findings_are_selected():
    names = [f"app/page-{number}.php" for number in range(100)]
    selection = select_site_files(list_changes([*names, *OTHERS]), SKIPPED)
    assert [name for name in (*names, *OTHERS, "app/index.php") if selection.includes(f"/{name}")] == names


@pytest.mark.parametrize("others", [0, 100])
def test_everything_is_selected_that_is_not_known_to_be_disposable(others):
    pages = ["sessions/keynote.md", "log/day1.md", "temp/2027.csv", "cache.md", "travel-log/a.jpg", "cache/a.md"]
    kept = [*(f"content/{name}" for name in pages), "wp-content/object-cache.php", "notes/cache.md", "orders.log"]
    kept += [
        ".settings",
        ".store/a",
        "tmp/a.md",
        "logs/a",
        "sessions/a",
        "vendor/new/a.php",
        "uploads/cache/a",
        "cache",
    ]
    kept = [*(f"app/{name}" for name in (*kept, "new\nline", "long/" * 80 + "a")), "home/app/.a/store.json", "srv/a"]
    ignored = ["var/cache/pages/a", "wp-content/cache/a-cache.php", "wp-content/upgrade/pages/a", "a/sess_" + "1" * 26]
    ignored += ["storage/framework/views/a.php", "bootstrap/cache/packages.php"]
    names = [*kept, *(f"app/{name}" for name in ignored), "tmp/a", "var/lib/php/a", "home/app/.bash_history"]
    changes = list_changes([*names, *(f"app/a-{number}.php" for number in range(others))])
    selection = select_site_files(changes, [])
    assert [name for name in names if selection.includes(f"/{name}")] == kept


@pytest.mark.parametrize("seed", range(20))
def test_each_selected_file_is_below_exactly_one_of_few_roots(seed):
    chance = random.Random(seed)
    folders = ("/".join(chance.choices("abcd", k=chance.randrange(6))) for _ in range(chance.choice([3, 60, 900])))
    names = [os.path.join(chance.choice(["app", "home/app"]), each, f"{number}") for number, each in enumerate(folders)]
    roots = set(select_site_files(list_changes(names), []).roots)
    assert len(roots) <= 50
    assert {len(roots & {f"/{name}", *list_parent_folders(f"/{name}")}) for name in names} == {1}


def test_a_folder_that_has_only_lost_a_file_is_not_read_with_its_volumes():
    assert select_site_files({"/app": False, "/app/wp-content": False}, ["/app/wp-content/uploads"]).roots == ()


def test_pages_and_drop_ins_are_reported_although_their_names_look_disposable():
    pages = ["sessions/keynote.md", "log/day1.md", "temp/2027.csv", "cache.md", "travel-log/a.jpg"]
    kept = [*(f"content/{name}" for name in pages), "wp-content/object-cache.php", "notes/cache.md"]
    ignored = ["content/cache/a.md", "content/debug.log", "content/a/vendor/b.php", "var/cache/pages/a", "tmp/a.md"]
    ignored += ["site/sessions/a", "wp-content/cache/a-cache.php", "config-cache.php", "wp-content/upgrade/pages/a"]
    changes = {name: list_changes([f"app/{name}"]) for name in (*kept, *ignored)}
    assert [name for name, each in changes.items() if find_application_data(each, is_php_site=True)] == kept


def test_a_drop_in_belongs_in_the_project_of_a_php_site_and_is_ignored_elsewhere():
    changes = list_changes(["app/wp-content/object-cache.php"])
    assert [each.is_project_file for each in find_application_data(changes, is_php_site=True)] == [True]
    assert find_application_data(changes) == []


@pytest.mark.parametrize("written", [{}, WRITTEN])
async def test_a_large_cache_adds_nothing_to_the_copy(engine, written):
    cache = [f"app/wp/cache/{number}" for number in range(21_000)]
    selection = select_site_files(list_changes([*cache, *written]), SKIPPED)
    assert bool(await site_archive.compute_digest(engine, "c1", selection)) == bool(written)
    assert await copy(engine, selection) == written


def test_files_beyond_the_examined_paths_are_selected():
    names = [*(f"app/uploads/{number}.jpg" for number in range(21_000)), "app/a/b/c/page.txt"]
    selection = select_site_files(list_changes([*names, *OTHERS]), SKIPPED)
    assert [name for name in (*names, *OTHERS, "app/index.php") if selection.includes(f"/{name}")] == names
