"""Tests which files are included in a build context."""

import errno
import io
import os
import tarfile
from pathlib import Path

import pytest

from hivemind.deploying.build_context import BuildContext, read_build_context
from hivemind.deploying.errors import InvalidInput
from runtime.builds.added_dockerfile import is_added_dockerfile
from tests.support.unprivileged import call_unprivileged


def _list_archive_entries(context: BuildContext) -> dict[str, tarfile.TarInfo]:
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


def test_the_archive_omits_ignored_files(folder: Path) -> None:
    (folder / ".dockerignore").write_bytes(".git\r\ndocs/*.log\r\nDockerfile\r\n".encode("utf-16"))
    entries = _list_archive_entries(read_build_context(folder))
    assert set(entries) == {".", "Dockerfile", ".dockerignore", "main.py", "docs", "docs/b.txt", "link"}
    assert [name for name, entry in entries.items() if is_added_dockerfile(entry)] == ["Dockerfile"]
    assert entries["link"].linkname == "main.py"
    assert {(entry.uid, entry.uname) for entry in entries.values()} == {(0, "")}
    (folder / "Dockerfile.dockerignore").write_text("docs\nlink")
    assert set(_list_archive_entries(read_build_context(folder))) >= {".git", ".git/config"}
    assert "docs" not in _list_archive_entries(read_build_context(folder))


def test_a_dockerfile_may_be_elsewhere(folder: Path) -> None:
    other = folder.parent / "Dockerfile.prod"
    other.write_text("FROM a")
    context = read_build_context(folder, str(other))
    assert _list_archive_entries(context)[context.dockerfile].size == 6
    assert read_build_context(folder, inline="FROM b").added == b"FROM b"
    (folder / "Dockerfile").write_text("FROM ä", encoding="utf-16")
    assert read_build_context(folder).added == "FROM ä".encode()


def test_the_fingerprint_depends_on_contents_not_timestamps(folder: Path) -> None:
    before = read_build_context(folder).fingerprint()
    os.utime(folder / "main.py", (1, 1))
    assert read_build_context(folder).fingerprint() == before
    seen = {before}
    (folder / "main.py").write_text("changed")
    seen.add(read_build_context(folder).fingerprint())
    (folder / "main.py").chmod(0o755)
    seen.add(read_build_context(folder).fingerprint())
    (folder / "link").unlink()
    (folder / "link").symlink_to("docs")
    seen.add(read_build_context(folder).fingerprint())
    seen.add(read_build_context(folder, inline="FROM x").fingerprint())
    assert len(seen) == 5


def test_a_file_that_opens_but_cannot_be_read_is_reported(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr("hashlib.file_digest", fail)
    with pytest.raises(OSError, match="Invalid argument") as raised:
        read_build_context(folder).fingerprint()
    assert Path(raised.value.filename).parent == folder


def test_missing_paths_are_reported(folder: Path) -> None:
    with pytest.raises(InvalidInput, match="there is no such Dockerfile"):
        read_build_context(folder, "Dockerfile.missing")
    with pytest.raises(InvalidInput, match="expected the directory"):
        read_build_context(folder / "nowhere")
    (folder / ".dockerignore").write_text("a\n!")
    with pytest.raises(InvalidInput, match=r"\.dockerignore: expected a pattern"):
        read_build_context(folder)


@pytest.mark.parametrize("name", ["docs/Dockerfile", "linked/Dockerfile", "Dockerfile.link"])
@pytest.mark.parametrize("ignored", ["", "docs"])
def test_the_dockerfile_is_sent_from_ignored_folders_and_through_links(folder: Path, name: str, ignored: str) -> None:
    (folder / "docs/Dockerfile").write_text("FROM a")
    (folder / "linked").symlink_to("docs")
    (folder / "Dockerfile.link").symlink_to("docs/Dockerfile")
    (folder / ".dockerignore").write_text(ignored)
    context = read_build_context(folder, name)
    entries = _list_archive_entries(context)
    assert (entries[context.dockerfile].size, is_added_dockerfile(entries[context.dockerfile])) == (6, bool(ignored))
    assert any(each.startswith("docs") for each in entries) != bool(ignored)


def test_the_dockerfile_may_be_in_lower_case(folder: Path) -> None:
    (folder / "Dockerfile").rename(folder / "dockerfile")
    assert read_build_context(folder).dockerfile == "dockerfile"


@pytest.mark.parametrize(
    ("ignored", "step", "is_needed"),
    [
        ("pgdata\nacme.json\n*.md\n!README.md", "COPY . /app", False),
        ("pgdata\nacme.json\n!**/.gitkeep", "COPY . /app", False),
        ("pgdata\nacme.json\n!pgdata/file", "COPY . /app", True),
        ("pgdata", "COPY . /app", True),
        ("acme.json", "COPY --chown=1 ./ /app", True),
        ("", "COPY main.py docs/*.txt ./", False),
        ("", 'COPY ["main.py", "."]', False),
        ("", "COPY --from=other . .", False),
        ("", "RUN --mount=type=cache,target=/a --mount=source=docs,target=/b true", False),
        ("", "RUN --mount=type=bind,target=/b true", True),
        ("", "ADD /pg*/file .", True),
        ("", 'COPY ["*.json", "."]', True),
        ("", "COPY $FILES .", True),
    ],
)
def test_only_what_the_build_uses_must_be_readable(folder: Path, ignored: str, step: str, is_needed: bool) -> None:
    (folder / "Dockerfile").write_text(f"FROM a\n{step}")
    (folder / ".dockerignore").write_text(ignored)
    (folder / "pgdata").mkdir(mode=0)
    (folder / "acme.json").touch(mode=0)
    context = read_build_context(folder)
    if is_needed:
        with pytest.raises(PermissionError):
            call_unprivileged(context.fingerprint)
        return
    call_unprivileged(context.fingerprint)
    entries = call_unprivileged(lambda: _list_archive_entries(context))
    assert "main.py" in entries
    assert "acme.json" not in entries
    assert not ignored or "pgdata" not in entries


def test_an_ignore_exception_includes_its_parent_folders_but_not_their_ignored_files(folder: Path) -> None:
    (folder / ".dockerignore").write_bytes(b"# caf\xe9\n.git\n!.git/config\n**.log\n!docs")
    (folder / ".git").chmod(0o700)
    entries = _list_archive_entries(read_build_context(folder))
    assert (entries[".git"].mode, ".git/config" in entries, "docs/a.log" in entries) == (0o700, True, False)
