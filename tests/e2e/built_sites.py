"""A cluster of one host that builds projects from folders and from git, and requests to their containers."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from tests.e2e.copied_databases import enter_netns, open_site
from tests.support.cli import command_line
from tests.support.git_server import GitServer
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.stack_site import Site
from tests.support.waiting import wait_until


@contextmanager
def open_built_site(folder: Path) -> Iterator[Site]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_SSL_CAINFO", str(folder / GitServer.CERTIFICATE))
        with (
            open_site(folder / "nodes", archives=[nginx_archive()], hosts=1) as opened,
            GitServer(folder, address=opened.cluster.lab.place.observer) as git,
            opened.cluster.client(1) as client,
        ):
            site = Site(opened.cluster, client, git)
            site.ask("PUT", "/config/builds.static_image", {"value": NGINX_IMAGE})
            yield site


def load_image(site: Site, archive: bytes) -> None:
    site.cluster.node(1).host.engine.load_image(archive)


def run(site: Site, *arguments: str) -> str:
    done = command_line(site.cluster, 1)(*arguments)
    assert done.exit_code == 0, done.output
    return done.output


def request(site: Site, stack: str, path: str = "/", **options) -> httpx2.Response:
    """Send a request from the host to the container of `web`, once it listens."""
    address = site.cluster.cli(1, "exec", "-n", stack, "web", "--", "hostname", "-i").stdout.split()[0]
    method, url = "POST" if options.keys() & {"data", "files"} else "GET", f"http://{address}:8080{path}"

    def send() -> list[httpx2.Response]:
        enter_netns(f"/proc/{site.cluster.node(1).host.init_pid()}/ns/net")
        try:
            return [httpx2.request(method, url, trust_env=False, timeout=60, **options)]
        except httpx2.ConnectError:
            return []

    with ThreadPoolExecutor(1) as thread:
        return wait_until(lambda: thread.submit(send).result(), 60, lambda: run(site, "stack", "logs", stack))[0]
