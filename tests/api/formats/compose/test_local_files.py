"""Tests how files in the project folder become configs, secrets and volumes."""

from pathlib import Path

import pytest

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import load
from api.formats.compose.loader.local_files import embed_local_files


def test_each_file_of_a_folder_becomes_a_config_of_its_own(tmp_path: Path) -> None:
    """Also where only the ends of long names differ, or the case of their letters."""
    folder = tmp_path / "provisioning" / "dashboards-of-all-the-teams-in-the-company" / "kubernetes"
    folder.mkdir(parents=True)
    texts = {"pods.json": "p", "pots.json": "q", "Pods.json": "r"}
    for name, text in texts.items():
        (folder / name).write_text(text)
    (tmp_path / "compose.yaml").write_text("services: {web: {image: x, volumes: ['./provisioning:/etc/x:ro']}}")
    document = embed_local_files(load([tmp_path / "compose.yaml"]), tmp_path).document
    found = {
        mount["target"].rpartition("/")[2]: document["configs"][mount["source"]]["content"]
        for mount in document["services"]["web"]["configs"]
    }
    assert found == texts


def test_two_files_with_one_name_are_refused(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    for name in ("a/b", "a.b"):
        (tmp_path / name).write_text(name)
    (tmp_path / "compose.yaml").write_text("services: {web: {image: x, volumes: ['./a/b:/1', './a.b:/2']}}")
    with pytest.raises(ComposeError, match=r"would both be called 'a\.b'"):
        embed_local_files(load([tmp_path / "compose.yaml"]), tmp_path)


def test_a_writable_folder_becomes_a_volume_shared_by_all_services(tmp_path: Path) -> None:
    for name in ("src/index.php", "conf/a", "data/x", "empty/"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        if not name.endswith("/"):
            (tmp_path / name).write_text("x")
    (tmp_path / "empty").mkdir(exist_ok=True)
    text = """
services:
  web: {image: x, volumes: ['./src:/www:ro', './conf:/etc/x:ro', 'data:/other', './empty:/empty:ro']}
  php: {image: x, volumes: ['./src:/www', './data:/data', './new:/new']}
volumes: {data: }"""
    (tmp_path / "compose.yaml").write_text(text)
    project = embed_local_files(load([tmp_path / "compose.yaml"]), tmp_path)
    web, php = project.document["services"]["web"], project.document["services"]["php"]
    assert [mount["target"] for mount in web["configs"]] == ["/etc/x/a"]
    assert [(mount["source"], mount.get("read_only", False)) for mount in web["volumes"]] == [
        ("src", True),
        ("data", False),
        ("empty", True),
    ]
    src, data, new = (mount["source"] for mount in php["volumes"])
    assert (src, new) == ("src", "new")
    assert data != "data", "the volume of this name is another one"
    paths = {name: folder.path for name, folder in project.folders.items()}
    assert paths == {name: tmp_path / name for name in ("src", "empty", "new")} | {data: tmp_path / "data"}


def test_files_outside_the_project_folder_and_env_variables_become_configs_and_secrets(tmp_path: Path) -> None:
    folder = tmp_path / "docker"
    folder.mkdir()
    (tmp_path / "web.conf").write_text("conf")
    (folder / ".env").write_text("PASSWORD=pw")
    text = """
services: {web: {image: x, volumes: ['../web.conf:/etc/web.conf', '/srv/data:/data'], secrets: [password]}}
secrets: {password: {environment: PASSWORD}}"""
    (folder / "compose.yaml").write_text(text)
    document = embed_local_files(load([folder / "compose.yaml"]), folder).document
    assert document["configs"] == {"web.conf": {"content": "conf"}}
    assert document["secrets"] == {"password": {"content": "pw"}}
    assert [mount["source"] for mount in document["services"]["web"]["volumes"]] == ["/srv/data"]
