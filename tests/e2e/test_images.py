"""Tests that images built or pushed to the cluster run on all nodes, also after the loss of a holder."""

import base64
import json
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster, plan_stored_stack
from tests.support.cli import command_line
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 18096
COMPOSE = f"""
services:
  web:
    build: {{context: ., args: {{GREETING: hello}}}}
    deploy: {{replicas: 3, update_config: {{parallelism: 3}}}}
    stop_grace_period: 200ms
    ports: ["{PORT}:80"]
"""
DOCKERFILE = """
FROM busybox:local
ARG GREETING
RUN echo $GREETING > /www/index.html
COPY page /www/page
CMD ["httpd", "-f", "-p", "80", "-h", "/www"]
"""


def _forget_images(cluster: LabCluster, number: int) -> None:
    """Removes the images of the cluster's registry that no container uses from the node's engine."""
    engine = cluster.node(number).host.engine
    for image in engine.call("GET", "/images/json"):
        for name in (*(image["RepoTags"] or ()), *(image["RepoDigests"] or ())):
            if name.startswith("127.0.0.1:"):
                engine.request("DELETE", f"/images/{quote(name)}")


def test_built_images_run_everywhere_and_survive_a_node_loss(cluster: LabCluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    page = tmp_path / "page"
    page.write_text("one")
    run = command_line(cluster, 2)
    deploy = ("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"), "--timeout", "180")

    def pages(expected: str, *numbers: int) -> None:
        def all_answer() -> bool:
            answers = {httpx2.get(f"http://{cluster.node(n).address}:{PORT}/page").text for n in numbers}
            return answers == {expected}

        wait_until(all_answer, 60, f"the page {expected!r}", errors=NOT_YET)

    deployed = run(*deploy)
    assert deployed.exit_code == 0, deployed.output
    replicas = cluster.wait_running(1, "shop/web", 3)
    assert len({each["node_id"] for each in replicas}) == 3
    pages("one", 1, 2, 3)
    page.write_text("two")
    assert run(*deploy).exit_code == 0
    pages("two", 1, 2, 3)
    assert "building" not in run(*deploy).output, "nothing has changed"
    assert plan_stored_stack(cluster, 3, "shop") == {"none"}, "the image stays as it was built"

    def held() -> dict[str, Any]:
        images = cluster.get(2, "/images/held")["images"]
        return next(image for image in images if image["namespace"] == "shop")

    # A copy that failed while the image was pushed is made later.
    wait_until(lambda: len(held()["nodes"]) == 2, 60, "a second node that holds the image")
    lost = next(number for number in map(cluster.number_of, held()["nodes"]) if number != 2)
    others = [number for number in cluster.numbers if number != lost]
    cluster.node(lost).host.kill_host()
    cluster.wait_running(2, "shop/web", 3, on=others)
    for number in others:
        _forget_images(cluster, number)
    back = run("app", "rollback", "web", "-n", "shop")
    assert back.exit_code == 0, back.output
    pages("one", *others)
    assert run("stack", "rm", "shop").exit_code == 0
    assert run("image", "rm", "shop-web", "-n", "shop").exit_code == 0


def test_a_user_pushes_within_the_permissions_and_the_quota_of_a_tenant(
    cluster: LabCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The quota has room for two images. The classic store compresses the loaded layer for a push, and halves it.
    image_mib = 2 if cluster.lab.release.containerd_store else 1
    quota_mib = 2 * image_mib + 1
    quotas = {"storage_limit": f"{quota_mib}M"}
    cluster.post(1, "/tenants", {"name": "red", "namespaces": ["red"], "resource_quotas": quotas})
    member = {"username": "ann", "password": "correct horse", "role": "operator"}
    cluster.post(1, "/tenants/red/members", member)
    with cluster.client(2) as client:
        client.auth = None
        token = client.post("/api/auth/login", json={key: member[key] for key in ("username", "password")})
    host = cluster.node(1).host

    def push(image: str, namespace: str, server: int) -> tuple[int, str]:
        """The exit code and the output of `hivemind image push` on the first host, with a server on another one."""
        environment = {
            "HOME": str(tmp_path),
            "HIVEMIND_SERVER": "http://127.0.0.1:4483" if server == 1 else cluster.node(server).url,
            "HIVEMIND_TOKEN": token.json()["data"]["token"],
            "DOCKER_HOST": "unix:///run/docker.sock",
        }
        log = tmp_path / "push.log"
        log.unlink(missing_ok=True)
        options = ("image", "push", BUSYBOX_IMAGE, "--as", image, "-n", namespace)
        done = host.popen([*cluster.program, *options], environment, log=log).wait(120)
        return done, log.read_text()

    for server in (1, 2):
        refused = push("web:1", "default", server)
        assert refused[0] == 1
        assert "you may not push to namespace 'default'" in refused[1]
        pushed = push(f"web:{server}", "red", server)
        assert pushed[0] == 0, pushed
        assert "sha256:" in pushed[1]
    over = push("web:3", "red", 2)
    assert over[0] == 1
    assert f"storage: {2 * image_mib}" in over[1]
    assert f"of {quota_mib} MiB in use" in over[1]

    with monkeypatch.context() as patch:
        patch.setenv("DOCKER_HOST", f"unix://{host.folder}/run/docker.sock")
        elsewhere = command_line(cluster, 2)("image", "push", BUSYBOX_IMAGE)
    assert "The engine does not reach this command" in elsewhere.output

    # As `docker login -u _token 127.0.0.1:4484` and `docker push` do it.
    login = {"username": "_token", "password": token.json()["data"]["token"], "serveraddress": "127.0.0.1:4484"}
    name = "127.0.0.1:4484/red/web"
    host.engine.call("POST", f"/images/{BUSYBOX_IMAGE}/tag?repo={quote(name)}&tag=1")
    connection = host.engine.connect(60)
    auth = base64.urlsafe_b64encode(json.dumps(login).encode()).decode()
    connection.request("POST", f"/images/{name}/push?tag=1", headers={"X-Registry-Auth": auth})
    answer = connection.getresponse().read().decode()
    connection.close()
    assert '"error"' not in answer, answer
    host.engine.call("DELETE", f"/images/{name}:1")
    images = cluster.get(3, "/images/held")["images"]
    assert sorted(image["name"] for image in images if image["namespace"] == "red") == ["web:1", "web:2"]
