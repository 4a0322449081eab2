"""Tests that a build on a real engine cannot use another namespace's image, however its Dockerfile refers to it."""

from pathlib import Path

import httpx2
import pytest

from hivemind.cli.commands.images import registry_bridge
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE

pytestmark = pytest.mark.docker


def test_a_build_cannot_use_images_of_other_namespaces(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", docker_host)
    monkeypatch.delattr(registry_bridge, "open_registry_proxy")
    folder = tmp_path / "context"
    folder.mkdir()
    (folder / "m").write_text("private-" + "word\n")
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:
        hivemind = command_line(cluster, 1)
        (folder / "Dockerfile").write_text(f"FROM {BUSYBOX_IMAGE}\nCOPY m /m\n")
        built = hivemind("image", "build", "-t", "private:1", str(folder), "-n", "other")
        assert built.exit_code == 0, built.output
        private = next(name for name in list_images(docker_host) if name.endswith("/other/private:1"))
        (folder / "m").unlink()

        leaks = []
        for dockerfile in (
            f"FROM {private}\nRUN cat /m",
            f"FROM {BUSYBOX_IMAGE}\nCOPY --from={private} /m /m\nRUN cat /m",
            f"FROM {BUSYBOX_IMAGE}\nRUN --mount=from={private},target=/x cat /x/m",
            # Only the engine knows this name.
            f"FROM ${{TARGETOS:+{private}}}\nRUN cat /m && true",
        ):
            (folder / "Dockerfile").write_text(dockerfile)
            result = hivemind("image", "build", "-t", "copy:1", str(folder), "-n", "shop")
            if "private-word" in result.output or "no access" not in result.output:
                leaks.append((dockerfile, result.output[-300:]))
        assert leaks == []


def list_images(docker_host: str) -> list[str]:
    transport = httpx2.HTTPTransport(uds=docker_host.removeprefix("unix://"))
    with httpx2.Client(transport=transport) as client:
        return [name for image in client.get("http://docker/images/json").json() for name in image["RepoTags"] or ()]
