"""Tests that each command in the manual succeeds on a cluster and prints the documented output."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import PROCESS, pages, split_example
from tests.hivemind.manual.outside import CERTIFICATE, MAKE_CERTIFICATE, outside
from tests.hivemind.manual.reader import Reader
from tests.hivemind.manual.shell import PAGES
from tests.support.apps import deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

IMAGES = {
    "nginx": "hivemind/whoami",
    "nginx:1.27": "hivemind/whoami:2",
    "nginx:1.28": "hivemind/whoami:3",
    "postgres": "hivemind/whoami",
    "postgres:18": "hivemind/whoami",
}
"""The engine has no others."""
PROGRAMS = {
    "helm template": "hivemind helm template",
    "htpasswd -nB ann": "echo ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
}
"""Others, which this machine may lack, by what does the same."""
GIVEN = {
    # Otherwise the nodes would ask Let's Encrypt.
    "domains": f"""
        hivemind admin config set domains.acme_directory cluster
        {MAKE_CERTIFICATE}; cp fullchain.pem root.pem
    """,
    "helm": "echo 'replicaCount: 1' > values.yaml",
    "kubernetes": """
        hivemind helm repo add bitnami https://charts.bitnami.com/bitnami
        mkdir -p configs
        echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: page}, data: {title: Shop}}' > configs/page.yaml
    """,
    "database-dumps": """
        hivemind run --name db -n shop -v sqlite:/data hivemind/whoami
        hivemind volume backup-schedule create dumps -n shop --volume sqlite --schedule "0 3 * * *" --directory "$PWD"
    """,
    "machines": "hivemind run --name db -n shop hivemind/whoami",
    "owners": "hivemind pipeline create web --repository https://git.invalid/ann/web",
    "secrets": "echo DEBUG=1 > .env; echo 'local all all trust' > pg_hba.conf; echo DB_PASSWORD=word > staging.env",
    "site-health": """
        echo '<h1>Sorry</h1>' > sorry.html
        echo 'services: {web: {image: hivemind/whoami, x-hivemind: {routes: ["http://shop.example.com=80"]}}}' > s.yml
        hivemind stack deploy -f s.yml shop
    """,
    "users": "echo 'services: {web: {image: hivemind/whoami}}' > panel.yml; hivemind stack deploy -f panel.yml panel",
    "volume-backups": """
        echo secret > key.txt
        hivemind run --name db -n shop -v data:/data hivemind/whoami
    """,
    "volumes": "mkdir -p media && echo one > media/photo && tar -czf files.tar.gz -C media .",
}
"""What the readers of a page have done before."""


@pytest.fixture(scope="module")
def external_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, str]]:
    """The servers outside of the cluster, whose certificate its daemons trust."""
    folder = tmp_path_factory.mktemp("others")
    with pytest.MonkeyPatch.context() as patch, outside(folder, IMAGES) as words:
        patch.setenv("SSL_CERT_FILE", str(folder / CERTIFICATE))
        yield words


@pytest.fixture(scope="module")
def three(external_servers: Mapping[str, str], three: Cluster) -> Cluster:
    """Starts after the other servers. A new cluster has only one voter at first, who cannot hand over the lead."""
    wait_all_voting(three)
    return three


@pytest.fixture(scope="module")
def reader(external_servers: Mapping[str, str], three: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Reader:
    return Reader(three, tmp_path_factory.mktemp("reader"), {**external_servers, **IMAGES, **PROGRAMS})


@pytest.fixture(autouse=True)
def nothing_left(reader: Reader) -> Iterator[None]:
    yield
    reader.clean_up()


@pytest.mark.parametrize("page", pages(PROCESS), ids=lambda page: page.stem)
def test_the_commands_of_each_page_work(page: Path, reader: Reader, three: Cluster, tmp_path: Path) -> None:
    """Pages that do not begin with the first app find it running."""
    if not re.search(r"hivemind (?!app plan).* --name web ", page.read_text()):
        deploy(three, 1, {"name": "web", "image": "hivemind/whoami", "replicas": 2})
        wait_running(three, 1, "web", 2)
    (followed := tmp_path / page.name).write_text(split_example(page)[0])
    with lost_node(three) if page.stem == "alerts" else nullcontext():
        reader.follow(followed, GIVEN.get(page.stem, ""))
    if page.stem == "database-dumps":
        # Its schedule goes with the volume, and would otherwise fail during a later page.
        reader.clean_up()
        with three.client(1) as client:
            client.delete("/api/volumes/sqlite", params={"namespace": "shop"}).raise_for_status()


@contextmanager
def lost_node(three: Cluster) -> Iterator[None]:
    """Node 3 is away, and there is an alert about it."""
    node = three.node(3)
    node.kill9()
    try:
        with three.client(1) as client:
            wait_until(lambda: f"node-lost.{node.name}" in client.get("/api/alerts").text, 30, "the alert", poll_s=0.1)
        yield
    finally:
        node.start()
        three.wait_ready([1, 2, 3])


def test_metrics_in_the_manual_exist(three: Cluster) -> None:
    with three.client(1) as client:
        served = client.get("/api/metrics").text
    named = {
        name
        for page in PAGES
        for name in re.findall(
            r"\b(?:hivemind|process)_[a-z0-9_]+(?:seconds|total|entries|leader|count|full|bytes)\b", page.read_text()
        )
    }
    assert len(named) > 10
    assert not {name for name in named if f"# TYPE {name} " not in served}
