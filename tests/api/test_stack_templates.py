"""Tests compose constructs that public templates use and docker compose accepts."""

import json
from pathlib import Path
from typing import Any

import pytest

from api.formats.compose.loader.loading import load
from api.formats.compose.loader.local_files import embed_local_files


async def deploy(admin: Any, folder: Path, services: dict[str, Any], *, embeds: bool = True) -> tuple[int, Any]:
    volumes = {"data": {"driver_opts": {"type": "${TYPE}", "o": "${OPTIONS}", "device": "${DEVICE}"}}, "other": {}}
    document = {"services": {name: {"image": "x", **keys} for name, keys in services.items()}, "volumes": volumes}
    (folder / "compose.yaml").write_text(json.dumps(document))
    project = load([folder / "compose.yaml"], name="shop")
    project = embed_local_files(project, folder) if embeds else project
    return await admin.send("PUT", "/stacks/shop", {"compose": project.document})


@pytest.mark.parametrize("contents", [("", "a {}"), ("a {}", "")])
async def test_empty_files_and_duplicate_mounts_are_handled(
    admin: Any, tmp_path: Path, contents: tuple[str, str]
) -> None:
    web = {"hostname": "${NAME}", "volumes": ["other:/data", "data:/data", "./custom.css:/custom.css:ro"]}
    for content in contents:
        (tmp_path / "custom.css").write_text(content)
        status, answer = await deploy(admin, tmp_path, {"web": web})
        assert status == 200, answer
        assert (await admin.get("/config-files/custom.css/content?namespace=shop"))["content"] == content
    assert [mount["name"] for mount in (await admin.get("/apps/web?namespace=shop"))["volumes"]] == ["data"]
    status, answer = await admin.send("PUT", "/config-files/custom.css?namespace=shop", {"content": ""})
    assert (status, answer["message"]) == (400, "content: expected at least 1 byte, got none")


@pytest.mark.parametrize("embeds", [True, False])
async def test_volumes_from_inherits_named_volumes(admin: Any, tmp_path: Path, embeds: bool) -> None:
    services = {
        "backup": {"volumes_from": ["worker:ro"]},
        "worker": {"volumes_from": ["web"], "volumes": ["other:/logs"]},
        "web": {"volumes": ["data:/data", "data:/logs", {"type": "tmpfs", "target": "/tmp"}]},
    }
    status, answer = await deploy(admin, tmp_path, services, embeds=embeds)
    assert status == 200, answer
    for name, read_only in (("worker", False), ("backup", True)):
        mounts = (await admin.get(f"/apps/{name}?namespace=shop"))["volumes"]
        found = {(mount["name"], mount["mount_path"], mount.get("read_only", False)) for mount in mounts}
        assert found == {("data", "/data", read_only), ("other", "/logs", read_only)}
    for source, web in (("container:web", services["web"]), ("web", {}), ("web", {"volumes": ["data:/a", "/b"]})):
        status, answer = await deploy(admin, tmp_path, {"web": web, "job": {"volumes_from": [source]}}, embeds=embeds)
        assert status == 400
        assert "services.job.volumes_from: expected services with named volumes" in answer["message"]
