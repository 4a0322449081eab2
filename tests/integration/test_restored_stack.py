"""Tests that a plain deploy rebuilds a stack's images after a cluster restore in which all machines and images were
lost.
"""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leftovers import end_leftovers

pytestmark = [pytest.mark.docker, pytest.mark.soak]

COMPOSE = "services:\n  web:\n    build: .\n    restart: always\n"


def test_a_restored_stack_is_rebuilt(docker_host: str, tmp_path: Path) -> None:
    folder = tmp_path / "shop"
    folder.mkdir()
    (folder / "compose.yaml").write_text(COMPOSE)
    (folder / "Dockerfile").write_text(
        f"FROM {BUSYBOX_IMAGE}\nRUN echo {tmp_path.name} > /mark\nCMD trap 'exit 0' TERM; sleep 600 & wait\n"
    )
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:
        node, backup = cluster.node(1), str(tmp_path / "cluster.backup")

        def run(*words: str) -> str:
            done = cluster.cli(1, *words, timeout_s=240)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout + done.stderr

        def held() -> Any:
            (image,) = json.loads(run("image", "held", "-n", "shop", "-o", "json"))
            return image

        deploy = ("stack", "deploy", "-c", str(folder / "compose.yaml"), "shop")
        assert "building" in run(*deploy)
        assert "building" not in run(*deploy)
        run("admin", "backup", backup)
        (container,) = json.loads(run("container", "ls", "-n", "shop", "-o", "json"))
        engine = EngineApi(docker_host)
        image_id = engine.call("GET", f"/containers/{container['engine_id']}/json")["Image"]

        node.sigterm()
        end_leftovers(cluster.data_dir, docker_host, [node.name])
        engine.call("DELETE", f"/images/{image_id}?force=true")
        shutil.copytree(node.data_dir / "identity", tmp_path / "keys/identity")
        shutil.rmtree(node.data_dir)
        options = ("--data-dir", str(node.data_dir), "--key-from", str(tmp_path / "keys"), "--name", node.name)
        said = run("admin", "restore", backup, *options)
        assert "hivemind stack deploy" in said
        node.start()
        cluster.wait_ready([1])

        assert (held()["status"], held()["nodes"]) == ("lost", [])
        assert "building" in run(*deploy)
        assert (held()["status"], held()["nodes"]) == ("available", [node.name])
        assert [each["status"] for each in json.loads(run("container", "ls", "-n", "shop", "-o", "json"))] == [
            "running"
        ]
