"""Tests the commands of the guides on git, jobs, Kubernetes and clouds. A real Gitea replaces GitHub."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from tests.hivemind.cloud.servers import served
from tests.hivemind.cloud.test_hetzner import Servers
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import outside
from tests.hivemind.manual.reader import Reader
from tests.integration.test_manual_on_docker import push_images
from tests.support.cluster import Cluster
from tests.support.gitea import Gitea
from tests.support.registry import Registry
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker

_RUN_S = 120.0


class Site(NamedTuple):
    """`words`: the images and servers in the pages → those here."""

    cluster: Cluster
    words: dict[str, str]


@pytest.fixture(scope="module")
def site(docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with (
        Registry() as registry,
        outside(tmp_path_factory.mktemp("others"), images := push_images(registry)) as servers,
        Cluster(
            nodes=1,
            data_dir=tmp_path_factory.mktemp("cluster"),
            runtime="docker",
            docker_host=docker_host,
            options=("--allowed-targets", "127.0.0.0/8"),
        ) as cluster,
    ):
        # Otherwise the node would ask Let's Encrypt.
        done = cluster.cli(1, "admin", "config", "set", "domains.acme_directory", "cluster")
        assert done.returncode == 0, done.stderr
        yield Site(cluster, {**images, **servers})


@pytest.fixture(autouse=True)
def nothing_left(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    yield
    Reader(site.cluster, tmp_path_factory.mktemp("tidy"), {}).clean_up()


def test_the_scheduled_jobs_guide_works(site: Site, tmp_path: Path) -> None:
    """The stand-in for PostgreSQL's image has no `vacuumdb`."""
    reader = Reader(site.cluster, tmp_path, {**site.words, "-- vacuumdb": "-- echo"})
    given = """
        echo change-me | hivemind secret create -n shop db-password -
        echo '{services: {web: {image: nginx}}}' > compose.yaml; hivemind stack deploy shop
    """
    reader.follow(*pages(["scheduled-jobs"]), given)


def test_the_manifests_and_charts_guide_works(site: Site, tmp_path: Path) -> None:
    Reader(site.cluster, tmp_path, site.words).follow(*pages(["from-kubernetes"]))


def test_the_networks_and_clouds_guide_works(site: Site, tmp_path: Path) -> None:
    """The server is like Hetzner's. Its machines cannot join a node on loopback; tests/e2e has machines that do."""
    with served(Servers(), "127.0.0.1") as url:
        words = {
            "provider_type: hetzner": f"provider_type: hetzner\nendpoint: {url}",
            "ssh_keys: [ann]": "ssh_keys: [My key]",
            "node-4 --provider hetzner --type TYPE": "node-4 --provider hetzner --type cx11 --no-join",
            "--type TYPE": "--type cx11",
            "--monthly-cost-limit 50": "--monthly-cost-limit 5000",
        }
        Reader(site.cluster, tmp_path, words).follow(*pages(["networks-and-clouds"]), "echo t0ken > token.txt")


@pytest.mark.soak
def test_the_deploy_on_push_guide_works(site: Site, gitea: Gitea, tmp_path: Path) -> None:
    """Between the sections, the reader does on the git server what the page says."""
    (page,) = pages(["deploy-on-push"])
    repository = gitea.create_repository("shop")
    words = {
        **site.words,
        "git@github.com:acme/shop.git": repository.ssh_url,
        "https://hive.example.com": site.cluster.node(1).url,
        # What the reader copies from the terminal.
        "keygen deploy-key -n shop": "keygen deploy-key -n shop | tee key.txt",
        "shop-env --webhook": "shop-env --webhook | tee webhook.txt",
        "--expires-in 365d": "--expires-in 365d | tee api-key.txt",
        # This node has no overlay.
        "--domain preview.example.com": "--domain preview.example.com --no-isolated",
    }
    reader = Reader(site.cluster, tmp_path, words)

    def follow(first: str, end: str, given: str = "") -> None:
        text = page.read_text()
        (part := tmp_path / page.name).write_text(text[text.index(first) : text.index(end)])
        reader.follow(part, given)

    def copy(file: str, field: str) -> str:
        found = re.search(rf"\b{field}:? +(\S+)$", (tmp_path / file).read_text(), re.MULTILINE)
        assert found is not None, (tmp_path / file).read_text()
        return found[1]

    def ask(path: str) -> Any:
        with site.cluster.client(1) as client:
            return client.get(f"/api{path}").raise_for_status().json()["data"]

    def wait_deployed(commit: str) -> None:
        def read() -> Any:
            return ask("/stacks/shop")["source"]

        wait_until(lambda: read()["commit_hash"] == commit, _RUN_S, lambda: str(read()), poll_s=0.5)

    follow("## From a private", "### 3. Deploy", "echo DB_PASSWORD=change-me > .env")
    repository.add_deploy_key((tmp_path / "key.txt").read_text().strip())
    dockerfile = f"FROM {site.words['nginx']}\nCOPY word /word\n"
    files = {"compose.yaml": (tmp_path / "compose.yaml").read_text(), "Dockerfile": dockerfile, "word": "one"}
    first = repository.push("Add the shop", files)

    follow("### 3. Deploy", "### 5. Push")
    wait_deployed(first)
    repository.add_webhook(copy("webhook.txt", "url"), copy("webhook.txt", "secret"))
    wait_deployed(repository.push("Show prices", {"word": "two"}))
    follow("### 5. Push", "## From GitHub Actions")
    wait_deployed(first)

    # Before the CI, which ends the stack's link to the repository.
    follow("## Previews of pull requests", "Open a pull request against")
    repository.push("Add a cart", {"word": "three"}, branch="cart")
    repository.open_pull_request("cart")

    def list_previews() -> list[str]:
        return [each["status"] for each in ask("/stacks/shop/previews")["previews"]]

    wait_until(lambda: list_previews() == ["deployed"], _RUN_S, lambda: str(ask("/stacks/shop/previews")), poll_s=0.5)
    follow("Open a pull request against", "## See also")

    follow("## From GitHub Actions", "## Previews of pull requests")
    step = yaml.safe_load((tmp_path / "deploy.yaml").read_text())["jobs"]["deploy"]["steps"][-1]
    secrets = {"HIVEMIND_TOKEN": copy("api-key.txt", "key"), "DB_PASSWORD": "change-me"}
    variables = [
        f"{name}=" + re.sub(r"\$\{\{ secrets\.(\w+) }}", lambda match: secrets[match[1]], value)
        for name, value in step["env"].items()
    ]
    runner = shlex.join(["env", "-i", f"HOME={tmp_path / 'runner'}", *variables])
    follow("## See also", "- [Stacks from git]", f'cd {repository.work}; {runner} "PATH=$PATH" {step["run"]}')
    assert site.cluster.cli(1, "exec", "web", "-n", "shop", "--", "cat", "/word").stdout == "three"
