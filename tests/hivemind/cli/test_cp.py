"""Tests that `hivemind cp` resolves paths like `docker cp`. Container files are simulated by a local directory."""

import io
import os
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime.container_access import FileMissing
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world
from tests.support.archives import unpack

__all__ = ["bridge", "hivemind", "world"]


class Files:
    """The files of all containers."""

    def __init__(self, root: Path) -> None:
        self.root = root

    @asynccontextmanager
    async def read_files(self, task: Any, path: str, *, container: str = "") -> AsyncIterator[AsyncIterator[bytes]]:
        place = self.root / path.strip("/")
        if not place.exists() and not place.is_symlink():
            raise FileMissing(f"{path}: no such file or directory")
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(place, place.name)

        async def pieces() -> AsyncIterator[bytes]:
            yield packed.getvalue()

        yield pieces()

    async def write_files(self, task: Any, path: str, pieces: AsyncIterator[bytes], *, container: str = "") -> None:
        with tarfile.open(fileobj=io.BytesIO(b"".join([piece async for piece in pieces]))) as archive:
            unpack(archive, self.root / path.strip("/"), keeps_modes=True)


@pytest.fixture
async def files(world: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory `inside` has the containers' files, and the test's working directory is `here`."""
    await world.deploy("web", replicas=1)
    for name in ("inside/dir", "here/dir"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "x").write_text(name)
        (tmp_path / name).with_name("file").write_text(name)
    (tmp_path / "inside/latest").symlink_to("dir")
    held = Files(tmp_path / "inside")
    world.containers.read_files, world.containers.write_files = held.read_files, held.write_files
    monkeypatch.chdir(tmp_path / "here")
    return tmp_path


@pytest.mark.parametrize(
    ("source", "target", "made"),
    [
        ("web-1:/file", "new", "here/new"),
        ("web-1:/file", "dir", "here/dir/file"),
        ("web-1:/file", "file", "here/file"),
        ("web-1:dir", "new", "here/new/x"),
        ("web-1:/dir", "dir", "here/dir/dir/x"),
        ("web-1:/dir/.", "dir", "here/dir/x"),
        ("file", "web-1:/new", "inside/new"),
        ("file", "web-1:/dir", "inside/dir/file"),
        ("file", "web-1:/latest/", "inside/dir/file"),
        ("./file", "web:/file", "inside/file"),
        ("dir", "web-1:/new", "inside/new/x"),
        ("dir", "web-1:/dir", "inside/dir/dir/x"),
        ("dir/.", "web-1:/dir", "inside/dir/x"),
        ("dir/.", "web-1:/new", "inside/new/x"),
        ("web-1:/dir", "web-1:/other", "inside/other/x"),
    ],
)
async def test_cp_resolves_source_and_target_paths(
    hivemind: Hivemind, files: Path, source: str, target: str, made: str
) -> None:
    done = await hivemind("cp", source, target)
    assert done.exit_code == 0, done.output
    assert (files / made).read_text().startswith("inside" if source.startswith("web") else "here")


@pytest.mark.parametrize(
    ("source", "target", "code", "words"),
    [
        ("web-1:/dir", "file", ExitCode.GENERAL, "cannot replace a file"),
        ("dir", "web-1:/file", ExitCode.GENERAL, "cannot replace a file"),
        ("file", "web-1:/new/", ExitCode.GENERAL, "no such directory"),
        ("web-1:/file", "new/", ExitCode.GENERAL, "no such directory"),
        ("web-1:/nothing", ".", ExitCode.NOT_FOUND, "/nothing: no such file"),
        ("nothing", "web-1:/", ExitCode.GENERAL, "nothing: no such file"),
        ("web-7:/file", ".", ExitCode.NOT_FOUND, "no container 'web-7'"),
        ("file", "dir", ExitCode.USAGE, "web-1:/data"),
    ],
)
async def test_invalid_cp_arguments_are_rejected(
    hivemind: Hivemind, files: Path, source: str, target: str, code: ExitCode, words: str
) -> None:
    done = await hivemind("cp", source, target)
    assert (done.exit_code, words in done.output) == (code, True), done.output


@pytest.mark.parametrize(
    ("source", "target", "made"),
    [
        ("dir", "web-1:/new", "inside/new"),
        ("web-1:/dir", "new", "here/new"),
        ("web-1:/dir", "web-1:/new", "inside/new"),
    ],
)
async def test_files_of_all_sizes_arrive(hivemind: Hivemind, files: Path, source: str, target: str, made: str) -> None:
    """Files of whole blocks have no padding in the archive, and that empty piece must not end it."""
    contents = {f"{size}.data": os.urandom(size) for size in (0, 1, 511, 512, 513, 4096, 256 << 10)}
    for name, data in contents.items():
        (files / ("inside" if source.startswith("web") else "here") / "dir" / name).write_bytes(data)
    done = await hivemind("cp", source, target)
    assert done.exit_code == 0, done.output
    assert {path.name: path.read_bytes() for path in (files / made).glob("*.data")} == contents


async def test_small_files_are_sent_in_large_chunks(hivemind: Hivemind, files: Path, world: Any) -> None:
    sizes = []

    async def count_pieces(task: Any, path: str, pieces: AsyncIterator[bytes], *, container: str = "") -> None:
        sizes.extend([len(piece) async for piece in pieces])

    world.containers.write_files = count_pieces
    for number in range(100):
        (files / f"here/dir/{number}").write_text("small")
    assert (await hivemind("cp", "dir", "web-1:/new")).exit_code == 0
    assert sum(sizes) / len(sizes) > 16 << 10
