"""Tests pull request previews with a real Gitea, a real daemon and a real engine."""

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.integration.test_git_stack_runs import Site
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.soak]

_COMPOSE = """
services:
  web:
    build: .
    ports: ["18080:80"]
    environment: {MODE: "${MODE:-}", PASSWORD: "${PASSWORD:-}", URL: "${HIVEMIND_PREVIEW_URL:-}"}
    volumes: ["rows:/rows"]
volumes: {rows: {}}
"""
_DOCKERFILE = f"FROM {BUSYBOX_IMAGE}\nCOPY word /word\nCMD trap 'exit 0' TERM; httpd -f -p 80 & wait\n"


@pytest.fixture
def cluster(gitea, docker_host, tmp_path, monkeypatch):
    for name, value in gitea.environment.items():
        monkeypatch.setenv(name, value)
    options = ("--allowed-targets", "127.0.0.0/8")
    with Cluster(nodes=1, data_dir=tmp_path, runtime="docker", docker_host=docker_host, options=options) as made:
        yield made


def test_a_preview_tracks_its_pull_request_and_is_isolated_from_production(gitea, cluster, tmp_path):
    repository = gitea.create_repository("shop")
    repository.push("Begin", {"compose.yaml": _COMPOSE, "Dockerfile": _DOCKERFILE, "word": "one"})
    with cluster.client(1) as client:
        site = Site(cluster, client, repository)
        site.ask("PUT", "/config/domains.acme_directory", {"value": "cluster"})
        for name, value in {"token": gitea.create_token("shop"), "word": "real", "staging": "MODE=staging"}.items():
            site.ask("POST", "/security/secrets/create", {"name": name, "namespace": "shop", "value": value})
        previews = {"domain": "preview.test", "isolated": False, "variables_secret": "staging"}
        source = {"repository_secret": "token", "status_config": {"type": "gitea"}}
        site.follow("shop", source, path="", secret_variables={"PASSWORD": "word"}, previews=previews)
        hook = site.ask("POST", "/cicd/pipelines/shop/webhook")
        repository.add_webhook(str(client.base_url.join(hook["path"])), hook["secret"])

        def wait_for(status, commit):
            def read():
                return site.ask("GET", "/stacks/shop/previews")["previews"]

            def has_arrived():
                return [(row["status"], row["commit_hash"]) for row in read()] == [(status, commit)]

            wait_until(has_arrived, 120.0, lambda: str(read()), poll_s=0.5)
            return read()[0]

        first = repository.push("Add a cart", {"word": "two"}, branch="cart")
        number = repository.open_pull_request("cart")
        url = "https://shop-pr-1.preview.test"
        assert wait_for("deployed", first)["urls"] == [url]
        env = {"MODE": "$(HIVEMIND_SECRET_MODE)", "PASSWORD": "", "URL": url}
        assert site.get_app("shop-pr-1", "web")["env"] == env
        shown = cluster.cli(1, "exec", "web", "-n", "shop-pr-1", "--", "sh", "-c", "echo $MODE")
        assert shown.stdout == "staging\n", shown.stderr
        wait_until(lambda: [each["target_url"] for each in repository.read_statuses(first)] == [url], 60.0, "the link")

        # The stack's owner is an admin, who could deploy this file to production.
        mighty = _COMPOSE.replace("build: .", "build: .\n    cap_add: [SYS_ADMIN]")
        second = repository.push("Ask for more", {"compose.yaml": mighty}, branch="cart")
        assert "nodes:update" in wait_for("failed", second)["message"]

        third = repository.push("Take it back", {"compose.yaml": _COMPOSE}, branch="cart")
        repository.close_pull_request(number)
        wait_for("ended", third)
        assert (site.list_volumes("shop-pr-1"), site.ask("GET", "/tenants")["tenants"]) == (set(), [])

        gitea.call("PATCH", f"{repository.path}/pulls/{number}", {"state": "open"})
        wait_for("deployed", third)
        repository.merge(number)
        assert wait_for("ended", third)["message"] == "the request was merged"

        def read_source():
            return site.ask("GET", "/stacks/shop")["source"]

        merged = gitea.call("GET", f"{repository.path}/branches/main")["commit"]["id"]
        wait_until(lambda: read_source()["commit_hash"] == merged, 120.0, lambda: str(read_source()), poll_s=0.5)

    words = {"preview.example.com": "preview.test", "rm shop 7": f"rm shop {number}"}
    Reader(cluster, tmp_path, words).follow(*pages(["previews"]))
