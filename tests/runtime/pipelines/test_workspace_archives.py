"""Tests pipeline workspace archives: the files sent to the builder, and symlink safety."""

import tarfile
from pathlib import Path

import pytest

from runtime.pipelines import workspace_archives


def _pack_files(tmp_path: Path, files: dict[str, str]) -> Path:
    source = tmp_path / "source"
    for name, text in files.items():
        path = source / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    workspace_archives.pack_checkout(source, tmp_path / "files.tar")
    return tmp_path / "files.tar"


def test_the_builder_gets_only_files_that_are_not_ignored(tmp_path: Path) -> None:
    ignored = "node_modules\n*.txt\n!KEPT.txt\nDockerfile\n"
    names = ("Dockerfile", "app.js", "a.txt", "KEPT.txt", "node_modules/x.js", ".git/config")
    files = _pack_files(tmp_path, {".dockerignore": ignored, **dict.fromkeys(names, "FROM a")})
    context = workspace_archives.build_context(files, "Dockerfile", tmp_path / "context.tar")
    assert context is not None
    assert context.dockerfile == "FROM a"
    with tarfile.open(context.path) as tar:
        assert sorted(filter(None, tar.getnames())) == [".", ".dockerignore", "Dockerfile", "KEPT.txt", "app.js"]
    assert workspace_archives.build_context(files, "other/Dockerfile", tmp_path / "context.tar") is None


def test_links_are_not_followed(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("[wrong pattern")
    (tmp_path / "source").mkdir()
    (tmp_path / "source" / ".dockerignore").symlink_to(tmp_path / "secret")
    files = _pack_files(tmp_path, {"Dockerfile": "FROM a"})
    assert workspace_archives.build_context(files, "Dockerfile", tmp_path / "context.tar") is not None
    (tmp_path / "source" / "Dockerfile").unlink()
    (tmp_path / "source" / "Dockerfile").symlink_to(tmp_path / "secret")
    workspace_archives.pack_checkout(tmp_path / "source", files)
    assert workspace_archives.build_context(files, "Dockerfile", tmp_path / "context.tar") is None


def test_links_within_the_repository_lead_to_the_dockerfile_and_the_ignore_file(tmp_path: Path) -> None:
    (tmp_path / "source").mkdir()
    (tmp_path / "source/.dockerignore").symlink_to("docker/ignored")
    (tmp_path / "source/dockerfile").symlink_to("./docker/web")
    files = _pack_files(tmp_path, {"docker/web": "FROM a", "docker/ignored": "docker\n.env", ".env": "SECRET=1"})
    context = workspace_archives.build_context(files, "./Dockerfile", tmp_path / "context.tar")
    assert context is not None
    assert context.dockerfile == "FROM a"
    with tarfile.open(context.path) as tar:
        assert sorted(filter(None, tar.getnames())) == [".", ".dockerignore", "dockerfile", context.name]


def test_an_invalid_ignore_file_is_reported(tmp_path: Path) -> None:
    files = _pack_files(tmp_path, {"Dockerfile": "FROM a", ".dockerignore": "!\n"})
    with pytest.raises(workspace_archives.ContextInvalid, match="dockerignore: expected a pattern"):
        workspace_archives.build_context(files, "Dockerfile", tmp_path / "context.tar")


def test_a_hard_link_whose_first_name_is_omitted_becomes_a_file(tmp_path: Path) -> None:
    """Cargo links its programs so."""
    source = tmp_path / "source"
    _pack_files(tmp_path, {"Dockerfile": "FROM a", "deps/web-1a2b": "program", ".dockerignore": "deps\n"})
    for name in ("web", "web-copy"):
        (source / name).hardlink_to(source / "deps" / "web-1a2b")
    workspace_archives.pack_checkout(source, tmp_path / "files.tar")
    context = workspace_archives.build_context(tmp_path / "files.tar", "Dockerfile", tmp_path / "context.tar")
    assert context is not None
    with tarfile.open(context.path) as tar:
        for name in ("web", "web-copy"):
            file = tar.extractfile(name)
            assert file is not None
            assert file.read() == b"program"


def test_the_files_of_steps_are_unpacked_with_their_modes_and_links(tmp_path: Path) -> None:
    source = tmp_path / "source"
    _pack_files(tmp_path, {"bin/run": "program"})
    (source / "bin/run").chmod(0o4755)
    (source / "copy").hardlink_to(source / "bin/run")
    (source / "link").symlink_to("bin")
    workspace_archives.pack_checkout(source, tmp_path / "files.tar")
    result = workspace_archives.unpack(tmp_path / "files.tar", tmp_path / "result")
    assert [(result / name).read_text() for name in ("copy", "link/run")] == ["program", "program"]
    assert (result / "bin/run").stat().st_mode & 0o7777 == 0o755


@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.SYMTYPE])
@pytest.mark.parametrize("name", ["workspace/link/new", "workspace/../outside/new", "outside/new"])
def test_nothing_is_unpacked_outside_of_the_folder(tmp_path: Path, name: str, kind: bytes) -> None:
    (outside := tmp_path / "outside").mkdir()
    with tarfile.open(tmp_path / "files.tar", "w") as tar:
        for each, of_kind in (("workspace/link", tarfile.SYMTYPE), (name, kind)):
            entry = tarfile.TarInfo(each)
            entry.type, entry.linkname = of_kind, str(outside)
            tar.addfile(entry)
    with pytest.raises((OSError, tarfile.TarError)):
        workspace_archives.unpack(tmp_path / "files.tar", tmp_path / "result")
    assert list(outside.iterdir()) == []
