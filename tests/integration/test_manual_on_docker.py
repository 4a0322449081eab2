"""Tests the manual's pages whose commands need a container engine.

Registries and git servers of the tests stand in for the public ones.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import DOCKER, pages
from tests.hivemind.manual.outside import CERTIFICATE, MAKE_CERTIFICATE, outside
from tests.hivemind.manual.reader import Reader
from tests.support.addresses import free_port
from tests.support.cluster import Cluster
from tests.support.docker_registry import DockerRegistry
from tests.support.git_server import GitServer
from tests.support.program_images import program_layer
from tests.support.registry import Registry

pytestmark = pytest.mark.docker

COMPOSE = """{"name": "shop", "services": {
    "web": {"image": "nginx", "ports": [{"mode": "ingress", "target": 80, "published": "8080", "protocol": "tcp"}]}
}}"""
"""The page's file as Docker Compose prints it, which this machine may lack."""
SERVERS = ("nginx", "postgres", "postgres:17")
SHELLS = ("alpine", "busybox", "node:22")
TOKEN = "t0ken"
SERVE = "echo Ready; trap 'exit 0' TERM; httpd -f -p 80 -h /usr/share/nginx/html & wait"


def push_images(registry: Registry) -> dict[str, str]:
    """The images in the pages → those in `registry`."""
    layer = program_layer(
        [],
        folders={"var/log/nginx": 0, "var/cache/nginx": 0, "data": 0},
        texts={"usr/share/nginx/html/index.html": "Welcome!\n", "bin/npm": '#!/bin/sh\necho npm "$@"\n'},
    )
    for name in SERVERS:
        registry.push(f"{name}:latest" if ":" not in name else name, layer=layer, command=["sh", "-c", SERVE])
    for name in SHELLS:
        registry.push(f"{name}:latest" if ":" not in name else name, layer=layer)
    return {name: f"{registry.host}/{name}" for name in (*SERVERS, *SHELLS)}


@contextmanager
def open_external_servers(folder: Path) -> Iterator[dict[str, str]]:
    """The images and servers in the pages → those here. The certificate of the git servers is in `folder`."""
    (folder / "registry").mkdir(exist_ok=True)
    with (
        Registry() as registry,
        outside(folder, images := push_images(registry)) as servers,
        DockerRegistry(folder / "registry") as private,
        GitServer(folder) as git,
        GitServer(folder, login=f"x-access-token:{TOKEN}") as private_git,
        GitServer(folder) as blog,
    ):
        private.set_password("ann", TOKEN)
        private.set_password("bob", TOKEN)
        for server in (git, private_git):
            server.push("Add the shop", {"Dockerfile": f"FROM {images['nginx']}\n"})
        blog.push("Add the blog", {"deploy/compose.yaml": f"services: {{web: {{image: {images['nginx']}}}}}"})
        yield {
            **images,
            **servers,
            # Names, ports and disk space that others may use on this machine.
            "web:1": "manual-web:1",
            "images.min_free 0.3": "images.min_free 0.01",
            "port-forward db 5432": "port-forward db :5432",
            "port-forward web 8080:80": f"port-forward web {free_port('127.0.0.1')}:80",
            "port-forward web 80": "port-forward web :80",
            "ghcr.io": private.host,
            "ghcr.io/team/web:2": f"{registry.host}/nginx",
            "https://github.com/user/repo": git.url,
            "https://github.com/user/blog": blog.url,
            "blog-origin": str(folder / blog.url.rpartition("/")[2]),
            "https://github.com/user/private": private_git.url,
            "docker compose config --format json": f"echo '{COMPOSE.replace('nginx', f'{registry.host}/nginx')}'",
        }


GIVEN = {
    "command-reference": f"""
        hivemind admin config set domains.acme_directory cluster
        echo {TOKEN} > token.txt; echo 'events {{}}' > nginx.conf; mkdir -p site; echo MAIL_KEY=key > .env
        {MAKE_CERTIFICATE}
        hivemind run -d --name db nginx
        hivemind run --name web -v data:/data nginx
    """,
    "commands": """
        mkdir -p site; echo Hello > site/index.html
        hivemind run -d --name db nginx
        hivemind run --name web --label tier=web nginx
    """,
    "compose": """
        mkdir -p shop; cp compose.yaml shop
        sed s/change-me/earlier/ compose.yaml > earlier.yaml; hivemind stack deploy shop -f earlier.yaml
    """,
    "disk-space": "hivemind run -n wiki --name db -v data:/data nginx",
    "git-repositories": """
        echo 'a private key' > id_ed25519
        hivemind pipeline create --name web --repository https://github.com/user/repo
    """,
    "git-stacks": """
        hivemind stack deploy blog --repository https://github.com/user/blog --path deploy
        git clone -q blog-origin blog
        echo '# A key of age' > key.txt
        git -C blog -c user.name=Ann -c user.email=ann@example.com commit -q --allow-empty -m Again
        git -C blog push -q
    """,
    "images": f"echo {TOKEN} > token.txt; echo FROM nginx > Dockerfile",
    "pipelines": f"echo {TOKEN} > token.txt",
}
"""What the readers of a page have done before."""
SLOW = ("git-stacks",)
"""The pages that wait for many runs of a pipeline."""


@pytest.fixture(scope="module")
def cluster(docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """It trusts the servers of `open_external_servers`, and the reader's Docker commands use its engine."""
    folder = tmp_path_factory.mktemp("others")
    with pytest.MonkeyPatch.context() as patch, open_external_servers(folder) as words:
        for variable in ("SSL_CERT_FILE", "GIT_SSL_CAINFO"):
            patch.setenv(variable, str(folder / CERTIFICATE))
        patch.setenv("DOCKER_HOST", docker_host)
        data_dir = tmp_path_factory.mktemp("cluster")
        with Cluster(nodes=1, data_dir=data_dir, runtime="docker", docker_host=docker_host) as running:
            yield running, words


@pytest.fixture(scope="module")
def reader(cluster: tuple[Cluster, dict[str, str]], tmp_path_factory: pytest.TempPathFactory) -> Reader:
    return Reader(cluster[0], tmp_path_factory.mktemp("reader"), cluster[1])


@pytest.fixture(autouse=True)
def nothing_left(reader: Reader) -> Iterator[None]:
    yield
    reader.clean_up()


@pytest.mark.parametrize(
    "page",
    [pytest.param(page, marks=[pytest.mark.soak] if page.stem in SLOW else []) for page in pages(DOCKER)],
    ids=lambda page: page.stem,
)
def test_the_commands_of_each_page_work_on_docker(page: Path, reader: Reader) -> None:
    reader.follow(page, GIVEN.get(page.stem, ""))
