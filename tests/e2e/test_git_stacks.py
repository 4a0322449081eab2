"""Tests stacks deployed from a real Gitea, on three machines with Docker and HAProxy, during leader failures."""

import socket
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from http.client import HTTPException, HTTPSConnection
from typing import Any

import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.cli import command_line
from tests.support.gitea import Gitea, run_gitea
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leaders import leader, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy, pytest.mark.gitea]

TIMEOUT_S = 300.0
DOCKERFILE = f"""
FROM {BUSYBOX_IMAGE}
COPY page /www/index.html
STOPSIGNAL SIGKILL
CMD echo -n "$WORD" > /www/word && exec httpd -f -p 80 -h /www
"""
COMPOSE = """
services:
  web:
    build: .
    environment: {WORD: "${WORD:-none}"}
    healthcheck: {test: [CMD, test, -f, /www/word], interval: 2s}
    x-hivemind: {routes: [STACK.test=80]}
"""
SECRETIVE = f"""
  cache:
    image: {BUSYBOX_IMAGE}
    command: [sh, -c, "echo ${{WORD}} > /told; exec sleep 3600"]
    stop_signal: SIGKILL
    labels: {{word: "${{WORD}}"}}
    healthcheck: {{test: [CMD, grep, -qx, "${{WORD}}", /told], interval: 2s}}
    configs: [settings]
configs: {{settings: {{content: "${{WORD}}\\n"}}}}
"""
DATABASE = f"""
  db:
    image: {BUSYBOX_IMAGE}
    command: [sh, -c, "hostname >> /rows/hosts; exec sleep 3600"]
    stop_signal: SIGKILL
    volumes: ["rows:/rows"]
volumes: {{rows: {{}}}}
"""


@pytest.fixture(scope="module")
def server(lab, clusters) -> Iterator[Gitea]:
    with run_gitea(lab.place.observer) as gitea, pytest.MonkeyPatch.context() as patch:
        for name, value in gitea.environment.items():
            patch.setenv(name, value)
        # Only new daemons trust it.
        clusters.stop()
        yield gitea
        clusters.stop()


class Site:
    """The stack `name`, its repository, and what a developer sees of both. Requests go to the node `at`."""

    def __init__(self, cluster: LabCluster, gitea: Gitea, name: str) -> None:
        self.cluster, self.gitea, self.name = cluster, gitea, name
        self.repository = gitea.create_repository(name)
        self.compose = COMPOSE.replace("STACK", name)
        wait_all_voting(cluster)
        self.at = next(number for number in cluster.numbers if number != leader(cluster).number)
        self._ca = self.run("admin", "ca", "--data-dir", str(cluster.node(1).data_dir))
        self.run("secret", "create", "token", "-", "-n", name, stdin=gitea.create_token(name))
        self.run("secret", "create", "word", "-", "-n", name, stdin="of-production")

    def run(self, *arguments: str, stdin: str | None = None) -> str:
        done = command_line(self.cluster, self.at)(*arguments, stdin=stdin)
        assert done.exit_code == 0, done.output
        return done.stdout

    def get(self, path: str, **query: Any) -> dict[str, Any]:
        return self.cluster.get(self.at, path, **query)

    def add_webhook(self) -> None:
        hook = self.cluster.post(self.at, f"/cicd/pipelines/{self.name}/webhook")
        self.repository.add_webhook(self.cluster.node(self.at).url + hook["path"], hook["secret"])

    def list_runs(self, pipeline: str = "") -> list[dict[str, Any]]:
        return self.get(f"/cicd/pipelines/{pipeline or self.name}/runs")["runs"]

    def list_volumes(self, namespace: str) -> list[str]:
        return [volume["name"] for volume in self.get("/volumes", namespace=namespace)["volumes"]]

    def wait_for_step(self, commit: str, step: str) -> dict[str, Any]:
        def find() -> dict[str, Any] | None:
            run = self.list_runs()[0]
            return run if (run["commit_hash"], run["step"]) == (commit, step) else None

        return wait_until(find, TIMEOUT_S, lambda: f"{step}: {self.list_runs()}", errors=NOT_YET)

    def wait_for_status(self, commit: str, expected: str, context: str = "") -> dict[str, Any]:
        """Return the status of the commit at Gitea, once it is final."""

        def find() -> dict[str, Any] | None:
            statuses = {each["context"]: each for each in self.repository.read_statuses(commit)}
            status = statuses.get(f"hivemind/{self.name}{context}")
            return status if status and status["status"] != "pending" else None

        status = wait_until(find, TIMEOUT_S, lambda: str(self.get("/cicd/pipelines")), poll_s=2.0)
        assert status["status"] == expected, status["description"]
        return status

    def fetch(self, number: int, domain: str, path: str = "/") -> tuple[int, str]:
        """Request a page from a node over HTTPS, and check its certificate."""
        context = ssl.create_default_context(cadata=self._ca)
        connection = HTTPSConnection(domain, context=context)
        with socket.create_connection((self.cluster.node(number).address, 443), timeout=15) as plain:
            connection.sock = context.wrap_socket(plain, server_hostname=domain)
            try:
                connection.request("GET", path)
                answer = connection.getresponse()
                return answer.status, answer.read().decode()
            finally:
                connection.close()

    def wait_for_page(self, domain: str, page: str) -> None:
        def is_everywhere() -> bool:
            numbers = [node.number for node in self.cluster.nodes if node.is_running()]
            return {self.fetch(number, domain) for number in numbers} == {(200, page)}

        wait_until(is_everywhere, TIMEOUT_S, f"{page!r} at {domain}", errors=(OSError, HTTPException), poll_s=1.0)


@pytest.mark.guarantee
def test_a_push_is_deployed_and_its_commit_gets_the_status(cluster, server, tmp_path):
    site = Site(cluster, server, "news")
    files = {"compose.yaml": site.compose + SECRETIVE, "Dockerfile": DOCKERFILE, "page": "one"}
    first = site.repository.push("One", files)
    source = ["--repository", site.repository.url, "--repository-secret", "token", "--commit-status", "gitea"]
    site.run("stack", "deploy", "news", *source, "--secret-variable", "WORD=word")
    site.add_webhook()
    site.wait_for_status(first, "success")
    site.wait_for_status(site.repository.push("Two", {"page": "two"}), "success")
    site.wait_for_page("news.test", "two")

    # The secret variable is in its containers, and nowhere else.
    assert site.fetch(1, "news.test", "/word") == (200, "of-production")
    inside = cluster.cli(1, "exec", "cache", "-n", "news", "--", "cat", "/told", "/settings")
    assert inside.stdout == "of-production\n" * 2, inside.stderr
    site.run("admin", "backup", str(backup := tmp_path / "backup"))
    files = [backup, *(file for node in cluster.nodes for file in (node.log, *node.data_dir.rglob("*")))]
    assert [file for file in files if file.is_file() and b"of-production" in file.read_bytes()] == []
    shown = [site.get(f"/apps/{app}{more}", namespace="news") for app in ("web", "cache") for more in ("", "/history")]
    assert "of-production" not in str([*shown, site.get("/stacks/news/file"), site.get("/containers")])


# CI has a broken rename in tests/sim/cluster/test_deploy_entry_points.py, and requests in test_readiness.py.
@pytest.mark.soak
@pytest.mark.parametrize(
    "mistake",
    [
        pytest.param("{test: [CMD, test, -f, /www/none], interval: 2s, start_period: 10m}", id="red check"),
        pytest.param("{disable: true}\n    command: [sh, -c, exit 3]", id="exit"),
    ],
)
def test_a_renamed_and_broken_service_fails_no_request_and_its_revert_does_not_wait(cluster, server, figure, mistake):
    site = Site(cluster, server, f"blog{len(mistake)}")
    push, domain = site.repository.push, f"{site.name}.test"
    first = push("One", {"compose.yaml": site.compose, "Dockerfile": DOCKERFILE, "page": "one"})
    source = ["--repository", site.repository.url, "--repository-secret", "token", "--commit-status", "gitea"]
    site.run("stack", "deploy", site.name, *source)
    site.add_webhook()
    site.wait_for_status(first, "success")
    site.wait_for_page(domain, "one")
    renamed = site.compose.replace("  web:", "  front:")

    def list_apps() -> set[str]:
        return {app["name"] for app in site.get("/apps", namespace=site.name)["apps"]}

    def push_all() -> None:
        push("Broken", {"compose.yaml": renamed.replace("{test: [CMD, test, -f, /www/word], interval: 2s}", mistake)})
        wait_until(lambda: "front" in list_apps(), TIMEOUT_S, "the broken service", poll_s=0.1)
        revert, start_s = push("Revert", {"compose.yaml": site.compose}), time.monotonic()
        site.wait_for_status(revert, "success")
        figure(f"from the push of a revert to its status at Gitea: {time.monotonic() - start_s:.0f} s")
        assert list_apps() == {"web"}
        site.wait_for_status(push("Renamed", {"compose.yaml": renamed}), "success")
        assert list_apps() == {"front"}

    with ThreadPoolExecutor(1) as pool:
        pushes, answers = pool.submit(push_all), []
        while wait([pushes], 0.1).not_done:
            answers += [site.fetch(number, domain) for number in cluster.numbers]
    pushes.result()
    figure(f"{len(answers)} requests during a broken rename, its revert and a rename")
    assert set(answers) == {(200, "one")}


@pytest.mark.soak
def test_a_stack_deploys_each_push_and_survives_broken_ones(cluster, server, figure):
    site = Site(cluster, server, "shop")
    repository, push = site.repository, site.repository.push
    files = {"compose.yaml": site.compose + DATABASE, "Dockerfile": DOCKERFILE, "page": "one"}
    first = push("One", {f"site/{name}": text for name, text in files.items()})
    source = ["--repository", repository.url, "--repository-secret", "token", "--path", "site"]
    site.run("stack", "deploy", "shop", *source, "--commit-status", "gitea", "--secret-variable", "WORD=word")
    site.add_webhook()
    site.wait_for_status(first, "success")
    site.wait_for_page("shop.test", "one")
    assert site.fetch(site.at, "shop.test", "/word") == (200, "of-production")

    push("Beside the stack", {"README": "text"})
    second = push("Two, without the database", {"site/page": "two", "site/compose.yaml": site.compose})
    start_s = time.monotonic()
    site.wait_for_status(second, "success")
    figure(f"from a push to its status at Gitea: {time.monotonic() - start_s:.0f} s")
    site.wait_for_page("shop.test", "two")
    assert [run["commit_hash"] for run in site.list_runs()] == [second, first]
    assert site.list_volumes("shop") == ["rows"]

    for broken, reason in (
        ({"site/compose.yaml": "services: ["}, "site/compose.yaml"),
        ({"site/compose.yaml": site.compose, "site/Dockerfile": f"{DOCKERFILE}CMD exit 3\n"}, "rolled back"),
    ):
        with ThreadPoolExecutor(1) as pool:
            status, answers = pool.submit(site.wait_for_status, push("Broken", broken), "failure"), set()
            while wait([status], 0.3).not_done or not answers:
                answers |= {site.fetch(number, "shop.test") for number in cluster.numbers}
        assert reason in status.result()["description"]
        assert answers == {(200, "two")}
    assert site.get("/stacks/shop")["source"]["commit_hash"] == second

    third = push("Three", {"site/page": "three", "site/Dockerfile": DOCKERFILE})
    runner = cluster.number_of(site.wait_for_step(third, "deploy")["node_id"])
    lost = leader(cluster)
    lost.host.kill_host()
    start_s = time.monotonic()
    site.at = next(number for number in cluster.numbers if number != lost.number)
    site.wait_for_status(third, "success")
    figure(f"from the loss of leader {lost.number}, with the run on {runner}: {time.monotonic() - start_s:.0f} s")
    site.wait_for_page("shop.test", "three")

    site.run("stack", "rollback", "shop")
    site.wait_for_page("shop.test", "two")
    shown = site.get("/stacks/shop")["source"]
    assert (shown["commit_hash"], shown["rolled_back"], shown["drifted"]) == (second, True, False)
    site.run("app", "scale", "shop/web", "2")
    assert site.get("/stacks/shop")["source"]["drifted"]


@pytest.mark.soak
def test_a_pull_request_has_a_preview_until_its_merge(cluster, server, figure):
    site = Site(cluster, server, "blog")
    repository, push = site.repository, site.repository.push
    first = push("One", {"compose.yaml": site.compose + DATABASE, "Dockerfile": DOCKERFILE, "page": "one"})
    repository.add_deploy_key(site.run("secret", "keygen", "key", "-n", "blog").strip())
    source = {
        "repository_url": repository.ssh_url,
        "repository_secret": "key",
        "status_config": {"type": "gitea", "secret": "token", "api_url": f"{server.url}/api/v1"},
        "stack_config": {"secret_variables": {"WORD": "word"}, "previews": {"domain": "preview.test"}},
    }
    cluster.post(site.at, "/cicd/pipelines", {"name": "blog", "namespace": "blog", **source})
    cluster.post(site.at, "/cicd/pipelines/blog/trigger")
    site.add_webhook()
    site.wait_for_status(first, "success")

    draft = push("Draft", {"page": "draft"}, branch="draft")
    number = repository.open_pull_request("draft")
    name, domain, start_s = f"blog-pr-{number}", f"blog-pr-{number}.preview.test", time.monotonic()
    assert site.wait_for_status(draft, "success", "/preview")["target_url"] == f"https://{domain}"
    figure(f"from a pull request to the status of its preview: {time.monotonic() - start_s:.0f} s")
    site.wait_for_page(domain, "draft")
    assert site.fetch(site.at, domain, "/word") == (200, "none")
    assert site.list_volumes(name) == ["rows"]
    host_keys = [site.get(f"/cicd/pipelines/{each}")["host_key_fingerprints"] for each in ("blog", name)]
    assert host_keys[0] == host_keys[1] != []

    # The webhook leads to another node.
    killed = leader(cluster)
    killed.kill9()
    final = push("Final", {"page": "final"}, branch="draft")
    site.wait_for_page(domain, "final")
    site.wait_for_page("blog.test", "one")
    # The run waits for the preview's database, whose only data may be on that node.
    killed.start()
    wait_all_voting(cluster)
    site.wait_for_status(final, "success", "/preview")

    site.wait_for_status(repository.merge(number), "success")
    site.wait_for_page("blog.test", "final")

    def list_remains() -> list[str]:
        engines = [cluster.node(each).host for each in cluster.numbers]
        containers = [line for host in engines for line in host.docker("ps", "-a", "--format", "{{.Labels}}").split()]
        volumes = [line for host in engines for line in host.docker("volume", "ls", "--format", "{{.Labels}}").split()]
        rows = [f"{row}" for noun in ("apps", "volumes", "tenants") for row in site.get(f"/{noun}")[noun]]
        return [text for text in (*containers, *volumes, *rows) if name in text]

    wait_until(lambda: not list_remains(), TIMEOUT_S, lambda: f"no {list_remains()}", poll_s=2.0)
    assert [each["status"] for each in site.get("/stacks/blog/previews")["previews"]] == ["ended"]
    with pytest.raises(ssl.SSLError):
        site.fetch(site.at, domain)
    assert site.list_volumes("blog") == ["rows"]
