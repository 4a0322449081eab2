"""Tests finding the files of a Compose project and copying its folders into new volumes."""

import io
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.loader.loading import FolderBackedVolume, Project
from consensus.log.feature_levels import INITIAL_SYNCS
from consensus.outcomes import refuse_feature_level
from hivemind.client.errors import ApiError
from hivemind.deploying.compose_files import find_default_compose_files
from hivemind.deploying.errors import DeployError
from hivemind.deploying.folder_sync import fill_empty_volumes
from hivemind.progress.events import print_event
from runtime.volumes.archives.archive import ArchiveError, read_archive
from runtime.volumes.archives.tar_writer import is_sparse
from runtime.volumes.sync.folder_sync import load_last_sync_entries, sync_folder, unpack_initial_sync
from runtime.volumes.sync.last_sync_record import write_sync_record


class StoredResponse(Struct):
    data: dict[str, Any]


class FakeClient:
    """Has the requests, and the archives by path."""

    def __init__(self, *, full: bool = False, refusal: ApiError | None = None) -> None:
        self.refusal = refusal
        self.full = full
        self.requests: list[tuple[str, str]] = []
        self.archives: dict[str, bytes] = {}
        self.nodes: list[Any] = []

    async def post(self, path: str, body: dict[str, Any]) -> None:
        self.requests.append((path, body["name"]))

    async def upload(self, path: str, pieces: AsyncIterator[bytes], **params: Any) -> StoredResponse:
        if self.full:
            raise ValueError("the disk is full")
        if self.refusal is not None and params.get("initial"):
            raise self.refusal
        self.archives[path] = b"".join([piece async for piece in pieces])
        report = {"copied": [], "removed": [], "conflicts": [], "left": [], "complete": True, "up_to_date": False}
        if path.endswith("/sync") and not params.get("initial"):
            return StoredResponse(report)
        self.nodes.append(params.get("node"))
        return StoredResponse({**report, "node_id": params.get("node", f"n{len(self.nodes)}")})


@pytest.fixture
def project(tmp_path: Path) -> Project:
    for name in ("a", "b"):
        (tmp_path / name / "sub").mkdir(parents=True)
        (tmp_path / name / "sub/file").write_text(name * 3_000_000)
    mounts = [{"type": "volume", "source": name, "target": f"/{name}"} for name in ("old", "a", "b")]
    document = {"services": {"web": {"volumes": mounts}}}
    return Project(
        name="shop",
        document=document,
        folders={"a": FolderBackedVolume(tmp_path / "a"), "b": FolderBackedVolume(tmp_path / "b")},
    )


async def test_only_missing_volumes_are_filled_on_the_node_of_the_services_other_volumes(
    project: Project, tmp_path: Path
) -> None:
    client: Any = FakeClient()
    assert await fill_empty_volumes(client, project, {"old": "n2", "a": "n2"}, print_event) == {"b"}
    assert client.requests == [("/volumes/create", "b")]
    assert client.nodes == ["n2"]
    (tmp_path / "copy").mkdir()
    unpack_initial_sync(tmp_path / "copy", io.BytesIO(client.archives["/volumes/b/sync"]))
    assert (tmp_path / "copy/sub/file").read_text() == "b" * 3_000_000


def describe_tree(root: Path) -> dict[str, Any]:
    def describe(path: Path) -> Any:
        status = path.lstat()
        content = os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
        numbers = status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, path.is_dir() or status.st_nlink
        return content, numbers, is_sparse(status)

    return {str(path.relative_to(root)): describe(path) for path in (root, *root.rglob("*"))}


@pytest.mark.parametrize(
    "refusal",
    [
        None,
        ApiError(400, "invalid_request", "unknown parameter 'initial'"),
        ApiError(409, "resource_conflict", refuse_feature_level(8, INITIAL_SYNCS).message),
    ],
)
async def test_a_new_volume_is_an_exact_copy_also_on_older_nodes(
    project: Project, tmp_path: Path, refusal: ApiError | None
) -> None:
    folder, copy = tmp_path / "a", tmp_path / "copy"
    for name in ("index.json", "tool", "sparse", os.fsdecode(b"caf\xe9")):
        (folder / name).write_text("same")
    os.truncate(folder / "sparse", 5_000_000)
    os.link(folder / "tool", folder / "sub/second")
    os.mkfifo(folder / "pipe")
    (folder / "link").symlink_to("/etc")
    for path, mode in ((folder, 0o2770), (folder / "sub", 0o1777), (folder / "tool", 0o4750)):
        os.chown(path, os.getuid() or 1000, -1)
        path.chmod(mode)
    client: Any = FakeClient(refusal=refusal)
    assert await fill_empty_volumes(client, project, {"a": None}, print_event) == {"a", "b"}
    assert client.nodes == [None, "n1"]
    copy.mkdir()
    if refusal is None:
        _, record = unpack_initial_sync(copy, io.BytesIO(client.archives["/volumes/a/sync"]))
        write_sync_record(copy, record)
    else:
        read_archive(copy, io.BytesIO(client.archives["/volumes/a/restore"]))
        sync_folder(copy, io.BytesIO(client.archives["/volumes/a/sync"]), dry_run=False, created_at_s=0.0)
    assert describe_tree(copy) == describe_tree(folder)
    assert set(load_last_sync_entries(copy) or ()) == {
        "index.json",
        "tool",
        "sparse",
        "link",
        "sub",
        "sub/file",
        "sub/second",
    }


async def test_a_new_volume_gets_only_the_mounted_parts_and_follows_mounted_links(
    project: Project, tmp_path: Path
) -> None:
    (tmp_path / "a/sub/linked").symlink_to(tmp_path / "b/sub/file")
    (tmp_path / "a/folder").symlink_to(tmp_path / "b")
    (tmp_path / "b/inner").symlink_to("sub")
    parts = frozenset({"sub/linked", "folder", "missing"})
    project = replace(project, folders={"a": FolderBackedVolume(tmp_path / "a", parts)})
    client: Any = FakeClient()
    await fill_empty_volumes(client, project, {"b": "n1"}, print_event)
    (copy := tmp_path / "copy").mkdir()
    unpack_initial_sync(copy, io.BytesIO(client.archives["/volumes/a/sync"]))
    assert {name: content for name, (content, *_) in describe_tree(copy).items() if content} == {
        "sub/linked": b"b" * 3_000_000,
        "folder/sub/file": b"b" * 3_000_000,
        "folder/inner": "sub",
    }


async def test_a_truncated_initial_sync_is_rejected(project: Project, tmp_path: Path) -> None:
    client: Any = FakeClient()
    await fill_empty_volumes(client, project, {}, print_event)
    archive = client.archives["/volumes/a/sync"]
    for size in range(0, len(archive), 37):
        (copy := tmp_path / f"copy{size}").mkdir()
        with pytest.raises(ArchiveError):
            unpack_initial_sync(copy, io.BytesIO(archive[:size]))


@pytest.mark.parametrize(("user", "filled"), [("{}:5", {"a"}), ("1{}", set())])
async def test_an_empty_folder_is_copied_for_the_user_who_owns_it(tmp_path: Path, user: str, filled: set[str]) -> None:
    os.chown(tmp_path, owner := os.getuid() or 1000, -1)
    web = {"user": user.format(owner), "volumes": [{"type": "volume", "source": "a", "target": "/a"}]}
    project = Project(name="shop", document={"services": {"web": web}}, folders={"a": FolderBackedVolume(tmp_path)})
    assert await fill_empty_volumes(FakeClient(), project, {}, print_event) == filled


async def test_a_copy_reports_which_services_are_pinned_to_its_node(project: Project, capsys: Any) -> None:
    client: Any = FakeClient()
    await fill_empty_volumes(client, project, {"a": "n2"}, print_event)
    assert "to volume b; all replicas of web will run on the volume's node" in capsys.readouterr().err


async def test_a_volume_without_its_files_is_deleted(project: Project) -> None:
    client: Any = FakeClient(full=True)
    with pytest.raises(ValueError, match="the disk is full"):
        await fill_empty_volumes(client, project, {}, print_event)
    assert client.requests == [("/volumes/create", "a"), ("/volumes/delete", "a")]


async def test_a_folder_that_cannot_be_read_is_reported(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str) -> None:
        raise PermissionError(13, "Permission denied", path)

    monkeypatch.setattr("runtime.volumes.archives.tar_writer._open_nofollow", refuse)
    client: Any = FakeClient()
    with pytest.raises(DeployError, match=r"a: .*Permission denied: .*sub/file"):
        await fill_empty_volumes(client, project, {}, print_event)
    assert client.requests[-1] == ("/volumes/delete", "a")


def test_the_files_of_a_project_are_found_as_by_docker_compose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sub").mkdir()
    for name in ("compose.yaml", "compose.override.yaml"):
        (tmp_path / name).write_text("services: {}")
    monkeypatch.chdir(tmp_path / "sub")
    assert find_default_compose_files({}) == [tmp_path / "compose.yaml", tmp_path / "compose.override.yaml"]
    (tmp_path / "sub/.env").write_text("COMPOSE_FILE=a.yaml:b.yaml")
    assert find_default_compose_files({}) == [Path("a.yaml"), Path("b.yaml")]
    assert find_default_compose_files({"COMPOSE_FILE": "c.yaml"}) == [Path("c.yaml")]
