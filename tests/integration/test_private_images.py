"""Tests that a task with a private image reports missing credentials and starts after `registry login`."""

from pathlib import Path

import pytest
import trio

from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime.engine.docker_api import Docker
from tests.support.apps import NOT_YET, containers
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.docker_registry import DockerRegistry
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker

PASSWORD = "correct-horse-battery"
SLEEP = ("sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait")


def test_new_credentials_are_used_at_once(docker_host: str, tmp_path: Path) -> None:
    async def push() -> str:
        async with Docker(docker_host) as docker:
            return await registry.push(docker, "team/web:1")

    async def prune_with_own_name() -> None:
        async with Docker(docker_host) as docker:
            await docker.images.tag(image, f"{host}/team/web", tag="before-upgrade")
            assert image not in (await trio.to_thread.run_sync(hivemind, "image", "prune")).stdout
            await docker.images.delete(f"{host}/team/web:before-upgrade")

    folder = tmp_path / "registry"
    folder.mkdir()
    with (
        DockerRegistry(folder, tokens=True) as registry,
        Cluster(nodes=2, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster,
    ):
        registry.set_password("ann", PASSWORD)
        image, host = trio.run(push), registry.host
        hivemind = command_line(cluster, 1)

        def wait_for(words: str) -> None:
            def there() -> bool:
                shown = [f"{each['status']}: {each['message']}" for each in containers(cluster, 2, "web")]
                return bool(shown) and all(words in text for text in shown)

            wait_until(there, 60.0, words, errors=NOT_YET, poll_s=0.1)

        done = hivemind("app", "deploy", "-d", "--name", "web", "--image", image, "--", *SLEEP)
        assert f"namespace 'default' has no credentials for {host}" in done.stderr
        wait_for(f"namespace 'default' has no credentials for {host}: `hivemind registry login {host} -n default`")

        login = ("registry", "login", host, "-u", "ann", "--password-stdin")
        refused = hivemind(*login, stdin="wrong\n")
        assert refused.exit_code == ExitCode.USAGE
        assert f"registry {host} rejects the credentials: " in refused.stderr
        assert hivemind(*login, "--no-check", stdin="expired\n").exit_code == 0
        wait_for(f"registry {host} rejects the credentials of secret 'registry-{host.replace(':', '-')}'")
        assert hivemind(*login, stdin=f"{PASSWORD}\n").exit_code == 0
        wait_for("running: ")

        nodes = sorted(cluster.ready_nodes(1))
        assert hivemind("image", "pull", image).stdout == f"Image {image} pulled on {', '.join(nodes)}\n"
        listed = hivemind("image", "ls", "-o", "json", "--node", nodes[1]).stdout
        assert f'"{image}"' in listed
        assert '"unanswered": []' in listed
        assert image not in hivemind("image", "prune", "--dry-run").stdout
        assert host in hivemind("registry", "ls").stdout
        assert hivemind("app", "delete", "web").exit_code == 0
        wait_until(lambda: image in hivemind("image", "prune", "--dry-run").stdout, 60.0, "it is unused", poll_s=0.3)
        trio.run(prune_with_own_name)
        wait_until(lambda: image in hivemind("image", "prune").stdout, 60.0, "the image is removed", poll_s=0.3)
        assert hivemind("registry", "logout", host).exit_code == 0
        assert host not in hivemind("registry", "ls").stdout
        cluster.stop()
        for file in (tmp_path / "cluster").rglob("*"):
            assert not file.is_file() or PASSWORD.encode() not in file.read_bytes(), file
