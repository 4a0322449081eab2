"""Tests the commands of the guides for everyday tasks, on one node with Docker.

Images of busybox stand in for nginx, PostgreSQL and the shop, and registries of the tests for the public ones.
"""

from collections.abc import Iterator, Mapping
from itertools import pairwise
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import MAKE_CERTIFICATE
from tests.hivemind.manual.reader import Reader
from tests.support.cluster import Cluster
from tests.support.program_images import program_layer
from tests.support.registry import Registry

pytestmark = [pytest.mark.docker, pytest.mark.haproxy]

TOKEN = "t0ken"
SERVE = "trap 'exit 0' TERM; httpd -f -p {port} -h /usr/share/nginx/html & wait"
FILES = {
    "usr/share/nginx/html/index.html": "Welcome!\n",
    "usr/share/nginx/html/health": "ok\n",
    "bin/shop": "#!/bin/sh\necho Applied 1 migration\n",
    "bin/pg_isready": "#!/bin/sh\n",
    "bin/psql": "#!/bin/sh\n",
    "bin/printenv": '#!/bin/sh\nenv | sed -n "s/^$1=//p"\n',
}
BROKEN = "1.7"
"""The version of the shop that does not start."""
PROJECT = "echo DB_PASSWORD=change-me > .env; echo 'listen 80;' > nginx.conf; mkdir uploads; echo A > uploads/a.txt"
"""The files beside `compose.yaml`."""
ONLINE = "hivemind domain ls -n shop | grep -q '^shop.* online .* valid .* 1/1'"


@pytest.fixture(scope="module")
def images() -> Iterator[dict[str, str]]:
    """The images and registries in the pages → those here."""
    layer = program_layer([], texts=FILES)
    with Registry() as public, Registry(credentials=("ann", TOKEN)) as private:
        public.push("nginx:latest", layer=layer, command=["sh", "-c", SERVE.format(port=80)])
        public.push("postgres:latest", layer=layer, command=["sh", "-c", SERVE.format(port=5432)])
        for version in ("1.4", "1.5", "1.6", BROKEN, "1.8"):
            script = "echo SMTP_HOST is not set; exit 1" if version == BROKEN else SERVE.format(port=8000)
            private.push(f"acme/shop:{version}", layer=layer, command=["sh", "-c", script], VERSION=version)
        yield {"nginx": f"{public.host}/nginx", "postgres": f"{public.host}/postgres", "ghcr.io": private.host}


@pytest.fixture(scope="module")
def cluster(docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    data_dir = tmp_path_factory.mktemp("cluster")
    with Cluster(nodes=1, data_dir=data_dir, runtime="docker", docker_host=docker_host) as running:
        yield running


class Guide:
    """Follows a page in a new folder, and does between its parts what the text tells its reader to do."""

    def __init__(self, cluster: Cluster, folder: Path, words: Mapping[str, str]) -> None:
        self.folder = folder
        self.reader = Reader(cluster, folder, words)

    def follow(self, page: Path, steps: Mapping[str, str]) -> None:
        """`steps`: a text at which a part of the page begins → the commands before that part. "" is the start."""
        text = page.read_text()
        starts = [text.index(begin) for begin in steps]
        assert starts == sorted(starts)
        (parts := self.folder / "parts").mkdir()
        for (start, end), given in zip(pairwise([*starts, len(text)]), steps.values(), strict=True):
            (part := parts / page.name).write_text(text[start:end])
            self.reader.follow(part, given)

    def run(self, commands: str) -> None:
        """Run commands that must succeed."""
        (nothing := self.folder / "empty-page").write_text("")
        self.reader.follow(nothing, commands)


@pytest.fixture
def guide(
    cluster: Cluster, images: Mapping[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Guide]:
    node = cluster.node(1)
    monkeypatch.setenv("CURL_CA_BUNDLE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("NODE_DATA", str(node.data_dir))
    monkeypatch.setenv("no_proxy", "*")
    (tmp_path / "ips-v4").write_text("192.0.2.0/24\n198.51.100.0/24")
    (tmp_path / "ips-v6").write_text("2001:db8::/32")
    words = {
        **images,
        "https://www.cloudflare.com": f"file://{tmp_path}",
        "--compressed": f"--compressed --resolve shop.example.com:443:{node.address}",
        # Others may use this port of the machine.
        "port-forward -n shop db 5432": "port-forward -n shop db :5432",
    }
    found = Guide(cluster, tmp_path, words)
    # Otherwise the node would ask Let's Encrypt.
    found.run(f"""
        hivemind admin config set domains.acme_directory cluster
        hivemind admin ca --data-dir "$NODE_DATA" > ca.pem
        {PROJECT}
    """)
    yield found
    found.reader.clean_up()
    found.run("hivemind volume ls -q | xargs -r hivemind volume delete")


def test_the_compose_guide_works(guide: Guide) -> None:
    steps = {
        "": "",
        "`stack diff` shows": "echo 'listen 8080;' > nginx.conf",
        "## Env files": """
            hivemind wait -n shop web
            hivemind exec -n shop web sh -c 'echo B > /usr/share/nginx/html/uploads/b.txt'
            hivemind stack deploy
        """,
    }
    guide.follow(*pages(["using-compose"]), steps)
    assert sorted(file.name for file in (guide.folder / "fetched").iterdir()) == ["a.txt", "b.txt"]
    assert [file.name for file in (guide.folder / "uploads").iterdir()] == ["a.txt"]


def test_the_https_guide_works(guide: Guide, cluster: Cluster) -> None:
    www = f"curl -I --resolve www.shop.example.com:443:{cluster.node(1).address} 'https://www.shop.example.com/a?b'"
    steps = {
        "": "",
        "The certificate follows": _retry(ONLINE),
        "## Redirecting www": "",
        "## Compression and HSTS": _retry(f"{www} | grep -q '^location: https://shop.example.com/a?b'"),
        "A second or two later": _retry("curl -I --compressed https://shop.example.com/ | grep -q ^strict-transport"),
        "## Custom certificates": MAKE_CERTIFICATE,
    }
    guide.follow(*pages(["https"]), steps)
    guide.run("hivemind admin config get domains.trusted_proxies | grep -q 198.51.100.0/24,2001:db8::/32")
    guide.run("hivemind certificate rm -n shop bought")


def test_the_updating_guide_works(guide: Guide) -> None:
    steps = {
        "": f"""
            echo {TOKEN} > token.txt; hivemind registry login ghcr.io -n shop -u ann --password-stdin < token.txt
            sed s/:1.5/:1.4/ compose.yaml > earlier.yaml; hivemind stack deploy -f earlier.yaml
        """,
        "## Run migrations": _make_version_check("1.5"),
        "## Roll back": f"sed -i s/shop:1.6/shop:{BROKEN}/ compose.yaml",
        "**If it runs but misbehaves**": f"""
            {_make_version_check("1.6")}
            sed -i s/shop:{BROKEN}/shop:1.8/ compose.yaml; hivemind stack deploy
        """,
        "## Pull from a private registry": _make_version_check("1.6"),
    }
    guide.follow(*pages(["updating"]), steps)


def test_the_looking_inside_guide_works(guide: Guide) -> None:
    offline = "hivemind domain ls -n shop | grep -q ' offline .* no serving replica'"
    services = "{web: {image: nginx, x-hivemind: {routes: [shop.example.com=80]}}, db: {image: postgres}}"
    steps = {
        "": f"echo '{{name: shop, services: {services}}}' > compose.yaml; hivemind stack deploy; {_retry(ONLINE)}",
        "## Diagnosing an outage": f"hivemind stop -n shop web; {_retry(offline)}",
    }
    guide.follow(*pages(["looking-inside"]), steps)


def test_the_configuring_guide_works(guide: Guide) -> None:
    read = "hivemind exec -n shop db cat /run/secrets/db-password"
    steps = {
        "": "",
        "Updating a secret": f"{read} > old-password",
        "PostgreSQL's image reads": f'{read} > new-password; test "$(cat new-password)" != "$(cat old-password)"',
    }
    guide.follow(*pages(["configuring"]), steps)


def _make_version_check(version: str) -> str:
    """A command that fails unless `web` has this version of the shop."""
    return f"hivemind exec -n shop web printenv VERSION | grep -qx {version}"


def _retry(command: str) -> str:
    """Repeat a command until it succeeds, and fail if that takes too long."""
    return f"for _ in $(seq 100); do {command} && exit; sleep 0.2; done; exit 1"
