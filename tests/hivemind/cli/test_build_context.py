"""The files that a build gets."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path

import pytest

from hivemind.deploying.build_context import Context, read_context
from hivemind.deploying.errors import InvalidInput


def _packed(context: Context) -> dict[str, tarfile.TarInfo]:
    archive = io.BytesIO()
    context.write(lambda piece: archive.write(piece) and None)
    archive.seek(0)
    with tarfile.open(fileobj=archive) as tar:
        return {entry.name: entry for entry in tar}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "app"
    for name in ("Dockerfile", "main.py", ".git/config", "docs/a.log", "docs/b.txt"):
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    (folder / "link").symlink_to("main.py")
    return folder


def test_the_archive_has_what_the_ignore_file_leaves(folder: Path) -> None:
    (folder / ".dockerignore").write_bytes(".git\r\ndocs/*.log\r\nDockerfile\r\n".encode("utf-16"))
    entries = _packed(read_context(folder))
    assert set(entries) == {".", "Dockerfile", ".dockerignore", "main.py", "docs", "docs/b.txt", "link"}
    assert entries["link"].linkname == "main.py"
    assert {(entry.uid, entry.uname) for entry in entries.values()} == {(0, "")}
    (folder / "Dockerfile.dockerignore").write_text("docs\nlink")
    assert set(_packed(read_context(folder))) >= {".git", ".git/config"}
    assert "docs" not in _packed(read_context(folder))


def test_a_dockerfile_may_be_elsewhere(folder: Path) -> None:
    other = folder.parent / "Dockerfile.prod"
    other.write_text("FROM a")
    context = read_context(folder, str(other))
    assert _packed(context)[context.dockerfile].size == 6
    assert read_context(folder, inline="FROM b").added == b"FROM b"
    (folder / "Dockerfile").write_text("FROM ä", encoding="utf-16")
    assert read_context(folder).added == "FROM ä".encode()


def test_the_fingerprint_follows_contents_and_not_times(folder: Path) -> None:
    before = read_context(folder).fingerprint()
    os.utime(folder / "main.py", (1, 1))
    assert read_context(folder).fingerprint() == before
    seen = {before}
    (folder / "main.py").write_text("changed")
    seen.add(read_context(folder).fingerprint())
    (folder / "main.py").chmod(0o755)
    seen.add(read_context(folder).fingerprint())
    (folder / "link").unlink()
    (folder / "link").symlink_to("docs")
    seen.add(read_context(folder).fingerprint())
    seen.add(read_context(folder, inline="FROM x").fingerprint())
    assert len(seen) == 5


def test_what_is_missing_is_named(folder: Path) -> None:
    with pytest.raises(InvalidInput, match="there is no such Dockerfile"):
        read_context(folder, "Dockerfile.missing")
    with pytest.raises(InvalidInput, match="expected the directory"):
        read_context(folder / "nowhere")
    (folder / ".dockerignore").write_text("a\n!")
    with pytest.raises(InvalidInput, match=r"\.dockerignore: expected a pattern"):
        read_context(folder)
