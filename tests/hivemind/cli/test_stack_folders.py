"""The files of a compose project, and those of its folders in new volumes."""

from __future__ import annotations

import io
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from api.formats.compose.loader.loading import FolderBackedVolume, Project
from hivemind.deploying.compose_files import find_default_compose_files
from hivemind.deploying.errors import DeployError
from hivemind.deploying.folder_sync import fill_empty_volumes
from hivemind.progress.events import print_event
from runtime.volumes.archives.archive import read_archive


class Stored(Struct):
    data: dict[str, Any]


class FakeClient:
    """Has the requests, and the archives by path."""

    def __init__(self, *, full: bool = False) -> None:
        self.full = full
        self.requests: list[tuple[str, str]] = []
        self.archives: dict[str, bytes] = {}
        self.nodes: list[Any] = []

    async def post(self, path: str, body: dict[str, Any]) -> None:
        self.requests.append((path, body["name"]))

    async def upload(self, path: str, pieces: AsyncIterator[bytes], **params: Any) -> Stored:
        if self.full:
            raise ValueError("the disk is full")
        self.archives[path] = b"".join([piece async for piece in pieces])
        if path.endswith("/sync"):
            return Stored(
                {"copied": [], "removed": [], "conflicts": [], "left": [], "complete": True, "up_to_date": False}
            )
        self.nodes.append(params.get("node"))
        return Stored({"node_id": params.get("node", "n1")})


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


async def test_only_missing_volumes_are_filled_beside_those_of_the_same_service(
    project: Project, tmp_path: Path
) -> None:
    client: Any = FakeClient()
    assert await fill_empty_volumes(client, project, {"old": "n2", "a": "n2"}, print_event) == {"b"}
    assert client.requests == [("/volumes/create", "b")]
    assert client.nodes == ["n2"]
    (tmp_path / "copy").mkdir()
    read_archive(tmp_path / "copy", io.BytesIO(client.archives["/volumes/b/restore"]))
    assert (tmp_path / "copy/sub/file").read_text() == "b" * 3_000_000


@pytest.mark.parametrize(("user", "filled"), [("{}:5", {"a"}), ("1{}", set())])
async def test_an_empty_folder_is_copied_for_the_user_who_owns_it(tmp_path: Path, user: str, filled: set[str]) -> None:
    os.chown(tmp_path, owner := os.getuid() or 1000, -1)
    web = {"user": user.format(owner), "volumes": [{"type": "volume", "source": "a", "target": "/a"}]}
    project = Project(name="shop", document={"services": {"web": web}}, folders={"a": FolderBackedVolume(tmp_path)})
    assert await fill_empty_volumes(FakeClient(), project, {}, print_event) == filled


async def test_a_copy_says_which_services_are_tied_to_its_node(project: Project, capsys: Any) -> None:
    client: Any = FakeClient()
    await fill_empty_volumes(client, project, {"a": "n2"}, print_event)
    assert "to volume b; all replicas of web will run on the volume's node" in capsys.readouterr().err


async def test_a_volume_without_its_files_is_deleted(project: Project) -> None:
    client: Any = FakeClient(full=True)
    with pytest.raises(ValueError, match="the disk is full"):
        await fill_empty_volumes(client, project, {}, print_event)
    assert client.requests == [("/volumes/create", "a"), ("/volumes/delete", "a")]


async def test_a_folder_that_cannot_be_read_is_named(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(folder: Path, write: Any, compression: str) -> None:
        raise PermissionError(13, "Permission denied", f"{folder}/sub")

    monkeypatch.setattr("runtime.volumes.archives.archive.write_archive", refuse)
    client: Any = FakeClient()
    with pytest.raises(DeployError, match=r"a: .*Permission denied: .*a/sub"):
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
