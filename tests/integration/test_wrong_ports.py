"""Tests updates with wrong ports and late crashes of real programs, on both engines."""

import json
from pathlib import Path

import httpx2
import pytest

from tests.support.addresses import free_port
from tests.support.apps import containers
from tests.support.cluster import Cluster

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("runtime", ["process", pytest.param("docker", marks=pytest.mark.docker)])
def test_the_old_version_serves_after_a_wrong_port_and_a_late_crash(
    runtime: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    host = request.getfixturevalue("docker_host") if runtime == "docker" else None
    options = ["--deploy-watch", "10"]
    with Cluster(nodes=1, data_dir=tmp_path, runtime=runtime, docker_host=host, options=options) as cluster:
        address = cluster.node(1).address
        port = free_port(address)

        def deploy(tag: str, script: str) -> tuple[int, str]:
            spec = {
                "name": "web",
                "image": "busybox:local",
                "command": ["/bin/sh", "-c", f"mkdir -p w; cd w; echo {tag} > index.html; {script}"],
                "ports": [{"container_port": 8000, "host_port": port}],
                "stop_grace_period": "200ms",
            }
            (tmp_path / "web.json").write_text(json.dumps(spec))
            done = cluster.cli(1, "deploy", "-f", str(tmp_path / "web.json"))
            assert httpx2.get(f"http://{address}:{port}/", trust_env=False).text == "old\n"
            return done.returncode, done.stderr

        assert deploy("old", 'exec busybox httpd -f -p "${PORT:-8000}"')[0] == 0
        (old,) = containers(cluster, 1, "web")
        assert old["health"]["status"] == "none"
        status, errors = deploy("local", 'exec busybox httpd -f -p "127.0.0.1:${PORT:-8000}"')
        assert status == 1
        assert "nothing listens on 8000 in web-1; it listens on 127.0.0.1:8000 only (bind it to 0.0.0.0)\n" in errors
        assert [each["id"] for each in containers(cluster, 1, "web") if each["status"] == "running"] == [old["id"]]
        status, errors = deploy("crash", 'busybox httpd -f -p "${PORT:-8000}" & sleep 4; kill $!; exit 1')
        assert (status, "was rolled back" in errors) == (1, True), errors
