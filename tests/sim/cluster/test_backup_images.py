"""Tests the backup and restore of registry images, with an image store added to the simulated engines."""

import io
import json
import tarfile
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import yaml

from consensus.model.image import ImageFound, get_digest_from_reference, make_local_tag_for_digest
from hivemind.node.components import images as image_parts
from runtime.engine.base import HOLDER_IMAGE, ImageRef
from runtime.engine.errors import EngineBusy, ImageNotFound
from runtime.engine.registry_client import RegistryClient, RegistryError
from runtime.registry.blob_store import compute_digest
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.images import image_archive, image_config
from tests.support.simulated.engine import SimulatedEngine
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
WEB, DB = "registry.test/web:1", "registry.test/db:1"


class Site(Owner):
    """One node. An image's ID is the content of its layer; `tags` and `layers` are the registry."""

    def __init__(self, simulate, home, patch):
        self.tags, self.layers, self.present, self.exports, self.can_export = {}, {}, {}, [], True
        for name in ("ensure_image", "look_up", "export_image"):
            patch.setattr(SimulatedEngine, name, getattr(self, name))
        patch.setattr(RegistryClient, "_send", AsyncMock(side_effect=RegistryError("cannot be reached")))
        deps = image_parts.EngineImageDeps
        patch.setattr(image_parts, "EngineImageDeps", lambda **given: deps(**given | {"load": self.load}))
        super().__init__(simulate(nodes=1), home)
        self.init()

    def push(self, tag, content):
        self.tags[tag] = compute_digest(content.encode())
        self.layers[self.tags[tag]] = content
        return f"{tag}@{self.tags[tag]}"

    async def look_up(self, image, **_):
        if (digest := get_digest_from_reference(image) or self.tags.get(image)) not in self.layers:
            raise ImageNotFound("manifest unknown")
        return ImageFound(digest, ["amd64"])

    async def ensure_image(self, image, *, policy="missing", **_):
        is_new = image not in self.present and image != HOLDER_IMAGE
        if is_new and policy == "never":
            raise ImageNotFound("not on this node")
        if is_new:
            self.present[image] = self.layers[(await self.look_up(image)).digest]
        return ImageRef(image_id=self.present.get(image, image), digest=None, architecture="amd64", pulled=is_new)

    @asynccontextmanager
    async def export_image(self, image_id):
        async def pieces():
            layer = image_id.encode() + bytes(1024)
            yield image_archive("", layer, image_config(layer, {}))

        if not self.can_export:
            raise EngineBusy("no space left on device")
        self.exports.append(image_id)
        yield pieces()

    async def load(self, archive, _image_id, name):
        with tarfile.open(fileobj=io.BytesIO(b"".join([piece async for piece in archive]))) as tar:
            (layer,) = json.load(tar.extractfile("manifest.json"))[0]["Layers"]
            self.present[name] = tar.extractfile(layer).read().rstrip(b"\0").decode()

    def release(self, stack, *options, backup=None, fails=False, **images):
        services = {name: {"image": image, "command": ["sleep", "99999"]} for name, image in images.items()}
        extension = {} if backup is None else {"x-hivemind": {"backup": backup}}
        (file := self.home / "compose.yaml").write_text(yaml.safe_dump({"services": services} | extension))
        return self.run("stack", "deploy", "-f", file, stack, *options, fails=fails)

    def remove(self, stack):
        self.run("stack", "rm", stack)
        self.present.clear()


@pytest.fixture
def site(simulate, tmp_path, monkeypatch):
    return Site(simulate, tmp_path, monkeypatch)


def test_a_stored_image_is_restored_only_for_its_own_stack_and_tenant(site):
    web = site.push(WEB, "private")
    site.release("shop", web=WEB)
    for _ in range(2):
        assert "no backup of" not in site.run("backup", "run")
    assert site.exports == ["private"]

    site.layers.clear()
    site.remove("shop")
    assert "manifest unknown" in site.release("blog", web=web, fails=True)
    site.run("tenant", "create", "other", "shop")
    assert "manifest unknown" in site.release("shop", web=web, fails=True)
    assert not site.present
    site.remove("shop")
    site.run("tenant", "remove-namespace", "other", "shop")
    assert "warning" not in site.run("backup", "restore", "shop", "--yes")
    assert site.present == {make_local_tag_for_digest(web): "private"}


def test_a_missing_image_is_reported_without_failing_the_backup_and_a_new_one_is_stored_soon(site):
    site.push(WEB, "one")
    site.release("shop", web=WEB)
    site.can_export = False
    for command in (("backup", "run"), ("backup", "status"), ("status",), ("backup", "restore", "shop", "--dry-run")):
        assert f"image {WEB} (node " in site.run(*command)
    assert site.get_status("shop")["status"] == "succeeded"

    site.can_export = True
    assert "no backup of" not in site.run("backup", "run") + site.run("backup", "status")
    site.push(WEB, "two")
    site.release("shop", "--pull", "always", web=WEB)
    wait_until(lambda: site.exports == ["one", "two"], 400, "the backup after the deploy", poll_s=30)


def test_a_restore_without_the_image_advises_options_that_work(site):
    for tag in (WEB, DB):
        site.push(tag, f"{tag} one")
    site.release("shop", backup={"images": False}, web=WEB, db=DB)
    assert f"image {DB}, image {WEB} (excluded)" in site.run("backup", "run")
    assert not site.exports
    del site.layers[site.tags[DB]]
    web, db = f"{WEB}@{site.tags[WEB]}", site.push(DB, "two")
    site.push(WEB, "newer")
    site.present.clear()

    restore = ("backup", "restore", "shop", "--yes")
    failure = site.run(*restore, fails=True)
    assert "with `--pull`" in failure
    assert "stack deploy" not in failure
    assert "expected a service of the recovery point (db, web)" in site.run(*restore, "--image", "x=y", fails=True)
    assert "expected SERVICE=IMAGE" in site.run(*restore, "--image", DB, fails=True)
    for options in (("--pull",), ("--image", f"db={DB}")):
        site.present.clear()
        assert f"db gets the current image {DB}" in site.run(*restore, *options)
        assert site.present.keys() == {web, db}
    site.tags.clear()
    assert "--image db=IMAGE" in site.run(*restore, "--pull", fails=True)

    site.release("shop", web=WEB, db=DB)
    assert "images" not in site.get_status("shop")["settings"]
