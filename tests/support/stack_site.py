"""A real daemon with a real engine, and a git server from which it deploys stacks."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.support.cluster import Cluster
from tests.support.git_server import GitServer
from tests.support.waiting import wait_until


class Site:
    def __init__(self, cluster: Cluster, client: httpx2.Client, git: GitServer) -> None:
        self.cluster, self.client, self.git = cluster, client, git

    def ask(self, method: str, path: str, body: object = None) -> Any:
        answer = self.client.request(method, f"/api{path}", json=body)
        assert answer.status_code < 300, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json()["data"]

    def follow(self, name: str, more: Mapping[str, object] = {}, **config: object) -> None:
        spec = {"repository_url": self.git.url, "stack_config": {"path": name, **config}, **more}
        self.ask("POST", "/cicd/pipelines", {"name": name, "namespace": name, **spec})

    def push(
        self, name: str, files: Mapping[str, str], meanwhile: Callable[[str], object] = lambda _: None
    ) -> dict[str, Any]:
        """Return the ended run, with its log."""
        self.git.push("A change", files)
        run_id = self.ask("POST", f"/cicd/pipelines/{name}/trigger")["run_id"]
        place = f"/cicd/pipelines/{name}/runs/{run_id}"
        meanwhile(place)
        wait_until(
            lambda: self.ask("GET", place)["end_time"], 180.0, lambda: str(self.ask("GET", f"{place}/log")), poll_s=0.5
        )
        return {**self.ask("GET", place), "log": "\n".join(self.ask("GET", f"{place}/log")["lines"])}

    def deploy(self, name: str, files: Mapping[str, str]) -> dict[str, Any]:
        run = self.push(name, files)
        assert run["status"] == "success", f"{run['message']}\n{run['log']}"
        return run

    def get_app(self, stack: str, name: str) -> Any:
        return self.ask("GET", f"/apps/{name}?namespace={stack}")

    def list_apps(self, stack: str) -> list[str]:
        return [app["name"] for app in self.ask("GET", f"/stacks/{stack}")["services"]]

    def list_volumes(self, stack: str) -> set[str]:
        return {volume["name"] for volume in self.ask("GET", f"/volumes?namespace={stack}")["volumes"]}


@contextmanager
def open_site(docker_host: str, folder: Path) -> Iterator[Site]:
    """The daemon has the variable GREETING, which no stack may see."""
    options = ("--allowed-targets", "127.0.0.0/8")
    with GitServer(folder) as git, pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        patch.setenv("GREETING", "of the daemon")
        with (
            Cluster(
                nodes=1, data_dir=folder / "nodes", runtime="docker", docker_host=docker_host, options=options
            ) as cluster,
            cluster.client(1) as client,
        ):
            yield Site(cluster, client, git)


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
