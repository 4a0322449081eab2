"""Tests which files of an archive are sent to a build. tests/compared/test_build_keys.py uses real engines."""

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from runtime.builds.added_dockerfile import add_dockerfile
from runtime.builds.context_staging import StagedContext
from runtime.engine.docker.build_context_files import ContextFiles

TREE = {
    "a/b/c": b"c",
    "a/d.txt": b"d",
    "a.txt": b"",
    "[x]": b"",
    "relative": "a/b",
    "a/absolute": "/a.txt",
    "up": "../../../etc/passwd",
    "loop": "loop/loop",
}
"""Contents of files, and targets of links."""


def pack(files: Mapping[str, bytes | str], mode: str = "w") -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode=mode) as tar:
        add_dockerfile(tar, "Dockerfile.inline", b"FROM scratch")
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
            else:
                entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content) if isinstance(content, bytes) else None)
    return archive.getvalue()


async def index(folder: Path, *archives: bytes) -> list[ContextFiles] | None:
    (folder / "staged").write_bytes(b"".join(archives))
    with (folder / "staged").open("rb") as file:
        assert await StagedContext(file).text("Dockerfile.inline") in ("FROM scratch", "")
        return await StagedContext(file).index_archives(len(archives))


def list_paths(files: ContextFiles) -> str:
    return " ".join(path.decode() for path, _ in files.list_paths())


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        (["."], "[x] a a/absolute a/b a/b/c a/d.txt a.txt loop relative up"),
        (["a/b", "missing"], "a a/b a/b/c"),
        (["/a/*.txt", "../a.tx?"], "a a/d.txt a.txt"),
        (["a/**/c"], "a a/absolute a/b a/b/c a/d.txt"),
        (["relative/c"], "a a/b a/b/c relative"),
        (["a/absolute"], "a a/absolute a.txt"),
        (["up"], "up"),
        ([], ""),
    ],
)
async def test_paths_come_with_their_parents_and_targets(tmp_path: Path, patterns: list[str], expected: str) -> None:
    (files,) = await index(tmp_path, pack(TREE))
    assert list_paths(files.select(patterns)) == expected


@pytest.mark.parametrize("pattern", ["[[]x]", r"\[x\]", "[^a]x]", "loop"])
async def test_undecidable_patterns_select_more_files(tmp_path: Path, pattern: str) -> None:
    (files,) = await index(tmp_path, pack(TREE))
    assert "[x]" in list_paths(files.select([pattern]))


async def test_archives_are_concatenated_and_timestamps_derive_from_contents(tmp_path: Path) -> None:
    trees = await index(tmp_path, *(pack({"a": content}) for content in (bytes(2000), b"1", b"2", b"1")))
    times = [entry.modified_ns for files in trees for _, entry in files.list_paths()]
    assert len(times) == 4
    assert times[1] == times[3] != times[2]


@pytest.mark.parametrize(
    "archive", [pack(TREE, "w:gz"), pack({"a": "/etc", "a/b": b""}), b"FROM scratch"], ids=["gzip", "link", "text"]
)
async def test_irregular_archives_are_left_to_the_engine(tmp_path: Path, archive: bytes) -> None:
    assert await index(tmp_path, archive) is None
