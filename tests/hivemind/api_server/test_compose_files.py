"""Tests loading Compose files that a client sends as text, without the files that they refer to."""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from api.formats.compose.files import ComposeFiles, LocalFile
from api.formats.compose.loader.loading import load
from api.formats.compose.loader.local_files import embed_local_files
from api.formats.compose.loader.source_files import collect_source_files
from api.formats.compose.server_side_parsing import read_project
from api.formats.compose.translation import ExistingObjects
from api.http.errors import InvalidRequest
from consensus.model.volume import Volume


def test_a_project_with_variables_and_a_folder_is_loaded() -> None:
    file = """
services:
  db:
    image: postgres:${VERSION}
    environment: {POSTGRES_PASSWORD: "${PASSWORD:-secret}"}
    volumes: ["./data:/var/lib/postgresql/data", "/etc/localtime:/etc/localtime:ro"]
    ports: ["5432:5432"]
"""
    answer = read_project("shop", ComposeFiles(file=file, variables="VERSION=16\n"))
    project, warnings = answer.compose, answer.warnings
    (service,) = project["services"].values()
    assert (project["name"], service["image"]) == ("shop", "postgres:16")
    assert service["environment"] == {"POSTGRES_PASSWORD": "secret"}
    assert [(mount["type"], mount["source"]) for mount in service["volumes"]] == [
        ("volume", "data"),
        ("bind", "/etc/localtime"),
    ]
    assert len(warnings) == 1
    assert "the folder of volume data is empty at first" in warnings[0]


@pytest.mark.parametrize(
    ("addition", "place"),
    [
        ("    volumes: ['./nginx.conf:/etc/nginx/nginx.conf']", "services.web.volumes[0]"),
        ("    volumes: ['../../../../etc/passwd:/x']", "services.web.volumes[0]"),
        ("    env_file: [/etc/environment]", "services.web.env_file"),
        ("    env_file: [web.env]", "services.web.env_file"),
        ("    extends: {file: /etc/base.yaml, service: x}", "/etc/base.yaml"),
        ("secrets: {key: {file: /etc/hostname}}", "secrets.key.file"),
        ("configs: {key: {file: ./key}}", "configs.key.file"),
        ("    colour: red\n   bad: x", "line"),
    ],
)
def test_files_missing_on_the_node_are_rejected(addition: str, place: str) -> None:
    """Files of the node itself are not read, either."""
    with pytest.raises(InvalidRequest) as refusal:
        read_project("shop", ComposeFiles(file=f"services:\n  web:\n    image: nginx\n{addition}\n"))
    assert place in refusal.value.message
    assert "/tmp" not in refusal.value.message


def test_a_node_loads_a_project_from_its_files_like_the_client(tmp_path: Path) -> None:
    """What the stack has, such as secrets and built images, is not needed again."""
    main = """
include: [base/more.yaml]
services:
  web:
    build: .
    env_file: .env
    environment: [SHELL_MODE]
    volumes: ["./site:/www:ro", "./entry.sh:/entry.sh", "./data:/data", "./data/x.conf:/x.conf:ro"]
    secrets: [key, token]
secrets: {key: {file: key.txt}, token: {environment: TOKEN}}
"""
    contents = {
        "stack.yml": main,
        "prod.yml": "services: {web: {scale: 2, labels: {tag: '${TAG}'}}}",
        "base/more.yaml": "services: {db: {image: 'postgres:${VERSION}'}}",
        ".env": "VERSION=16\nCOLOUR=red\n",
        "site/index.html": "<p>",
        "site/logo.png": "\0",
        "entry.sh": "#!/bin/sh",
        "key.txt": "hush",
        "data/first": "x",
        "data/x.conf": "x",
    }
    for name, text in contents.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "entry.sh").chmod(0o755)
    (tmp_path / "site/index.html").chmod(0o600)
    (tmp_path / "site/.gitkeep").touch()
    (tmp_path / "site/uploads").mkdir()
    read: dict[Path, bytes] = {}

    def remembered(path: Path) -> bytes:
        return read.setdefault(path, path.read_bytes())

    shell = {"SHELL_MODE": "fast", "TAG": "$1 'a'", "TOKEN": "hush", "PATH": "/bin"}
    chosen = [tmp_path / "stack.yml", tmp_path / "prod.yml"]
    project = embed_local_files(load(chosen, read=remembered, environment=shell, name="shop"), tmp_path)
    kept = collect_source_files(project, chosen, read, environment=shell)
    assert kept["file"] == main
    assert kept["environment"] == {"SHELL_MODE": "fast", "TAG": "$1 'a'"}
    assert "hush" not in str(kept)

    present = ExistingObjects(
        secrets={"key", "token"}, volumes={"data": Volume(name="data", created_at_s=0.0)}, images={"shop-web:latest"}
    )
    given = msgspec.convert(kept, ComposeFiles)
    answer = read_project("shop", given, present)
    document, warnings = answer.compose, answer.warnings
    web = {**project.document["services"]["web"], "image": "shop-web"}
    del web["build"]
    assert document["services"] == {**project.document["services"], "web": web}
    assert document["configs"] == project.document["configs"]
    assert document["secrets"] == {"key": {"external": True}, "token": {"external": True}}
    assert warnings == [
        "services.web.build: shop-web stays as it is; `hivemind stack deploy` builds it",
        *project.warnings,
    ]

    key = {"key.txt": LocalFile(content="hush")}
    answer = read_project("shop", replace(given, files={**given.files, **key}), present)
    assert answer.compose["secrets"]["key"] == {"content": "hush"}
    assert answer.source == given


def test_an_override_that_was_not_sent_is_reported() -> None:
    with pytest.raises(InvalidRequest, match=r"overrides\[0\]: expected the name of one of `files`"):
        read_project("shop", ComposeFiles(file="services: {web: {image: x}}", overrides=[".."]))
