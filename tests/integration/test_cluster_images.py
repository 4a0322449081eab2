"""Tests pushing, building, deploying and removing images in the cluster's registry with the CLI."""

from pathlib import Path

import pytest

from hivemind.cli.commands.images import registry_bridge
from tests.support.addresses import refusing_server
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE

pytestmark = pytest.mark.docker

SLEEP = "CMD trap 'exit 0' TERM; sleep 600 & wait"


def test_images_are_distributed_without_an_external_registry(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", docker_host)
    # The nodes are on this machine, so the engine pushes to them itself.
    monkeypatch.delattr(registry_bridge, "open_registry_proxy")
    folder = tmp_path / "web"
    folder.mkdir()
    dockerfile = folder / "Dockerfile"
    with (
        Cluster(nodes=2, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster,
        refusing_server() as registry,
    ):
        hivemind = command_line(cluster, 1)
        base = f"{registry}/base:1"

        pushed = hivemind("image", "push", BUSYBOX_IMAGE, "--as", base, "-n", "shop")
        assert pushed.exit_code == 0, pushed.output
        dockerfile.write_text(f"FROM {base}\nARG WORD\nRUN echo $WORD\n{SLEEP}")
        build = ("image", "build", "-t", "web:1", "--build-arg", "WORD=hello", str(folder), "-n")
        elsewhere = hivemind(*build, "other")
        assert elsewhere.exit_code == 1
        assert base in elsewhere.stderr, "images of another namespace are not usable"
        built = hivemind(*build, "shop")
        assert built.exit_code == 0, built.output
        assert " hello\n" in built.stderr
        quiet = hivemind(*build, "shop", "-q", "--progress", "plain")
        assert (quiet.stdout[:7], quiet.stderr) == ("sha256:", "")

        deployed = hivemind("app", "deploy", "--name", "web", "--image", "web:1", "--replicas", "2", "-n", "shop")
        assert deployed.exit_code == 0, deployed.output
        assert hivemind("image", "held", "-q").stdout.split() == [base, "web:1"]
        removed = hivemind("image", "rm", "none:1", "web:1", "-n", "shop")
        assert "there is no image 'none:1'" in removed.stderr
        assert hivemind("image", "held", "-q").stdout.split() == [base]
        assert hivemind("app", "scale", "web", "3", "-n", "shop").exit_code == 0, "the revision keeps its image"

        # No engine has an image of this name, so it can come only from the cluster.
        assert hivemind("image", "push", BUSYBOX_IMAGE, "--as", "mine:1", "-n", "local").exit_code == 0
        compose = tmp_path / "compose.yaml"
        compose.write_text("services: {web: {image: 'mine:1', pull_policy: never, init: true, command: sleep 600}}")
        never = hivemind("stack", "deploy", "-f", str(compose), "local")
        assert never.exit_code == 0, never.output

        dockerfile.write_text(f"FROM {base}\nRUN echo first; echo second; exit 3")
        failed = hivemind(*build, "shop")
        assert failed.exit_code == 1
        reason = failed.stderr.rpartition("Error: ")[2]
        assert "RUN echo first; echo second; exit 3 failed: exit code 3\nfirst\nsecond\n" in reason
