"""Tests that exported recovery points run under plain docker compose after the cluster and its images are gone."""

import json
import os
import shutil
import subprocess
from functools import partial
from pathlib import Path

import httpx2
import pytest

from tests.applications.guestbook import Guestbook
from tests.applications.miniflux import Miniflux
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.support.waiting import wait_until

COMPOSE = os.environ.get("HIVEMIND_TEST_COMPOSE", "")
pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.haproxy,
    pytest.mark.skipif(not Path(COMPOSE).is_file(), reason="docker compose is not installed"),
]


class ReverseProxy(httpx2.HTTPTransport):
    """Stands for the proxy that ends TLS in front of the exported project."""

    def __init__(self, address):
        super().__init__(limits=httpx2.Limits(max_keepalive_connections=0))
        self._address = address

    def handle_request(self, request):
        url = request.url.copy_with(scheme="http", host=self._address, port=9000)
        headers = {**request.headers, "X-Forwarded-Proto": "https"}
        return super().handle_request(
            httpx2.Request(request.method, url, headers=headers, stream=request.stream, extensions=request.extensions)
        )


def is_archive_current(platform, stack):
    archives = platform.get("/databases/db", namespace=stack)["archives"]
    return [each["state"] for each in archives] == ["current"]


def restore_with_restic(home, stack):
    """Create `home / "project"` as the manual describes, and return the output."""
    (folder,) = home.glob(f"backups/clusters/*/restic/{stack}")
    variables = {"RESTIC_REPOSITORY": str(folder), "RESTIC_PASSWORD_FILE": "passphrase", "RESTIC_CACHE_DIR": "cache"}
    restore = f"restic --no-lock restore latest --host {stack} --tag hivemind:project --target ."
    command = ["sh", "-c", f"{restore} && sh project/restore.sh"]
    return subprocess.check_output(command, cwd=home, env=os.environ | variables, text=True)


@pytest.mark.parametrize(
    ("kind", "tool"),
    [(Miniflux, "export"), (Guestbook, "export"), pytest.param(Miniflux, "restic", marks=pytest.mark.needs("restic"))],
)
def test_an_export_runs_under_docker_compose(kind, tool, tmp_path):
    location, project, plugins = tmp_path / "backups", tmp_path / "project", tmp_path / "docker/cli-plugins"
    location.mkdir()
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(COMPOSE)
    (tmp_path / "passphrase").write_text("correct horse battery staple\n")
    kept = str(location), "--passphrase-file", str(tmp_path / "passphrase")
    with open_platform(Hivemind, tmp_path) as platform:
        application, host = platform.install(kind), platform.lab.host(1)
        application.set_up()
        application.run_journey()
        platform.run("backup", "init", *kept)
        if kind is Guestbook:
            # No freeze is this short, so its databases are dumped.
            platform.run("backup", "set", kind.name, "--max-freeze", "1ms")
        platform.run("backup", "run")
        if kind is Miniflux:
            # The first recovery point may precede the WAL archive, which fails verification until it has a base backup.
            wait_until(partial(is_archive_current, platform, kind.name), WAIT_S, "the base backup", poll_s=1)
        platform.destroy()
        shutil.rmtree(tmp_path / kind.name)

        platform.run("backup", "export", *kept, "--verify")
        if tool == "restic":
            output = restore_with_restic(tmp_path, kind.name)
            start = f"cd {project} && {output.partition('in its directory: ')[2]}"
        else:
            output = platform.run("backup", "export", *kept, kind.name, "--to", str(project))
            start = output.partition("To start it: ")[2]
        print((project / "compose.yaml").read_text())
        assert f"{kind.name}.example.com/ is at http://127.0.0.1:8080" in output
        assert (project / "dumps/database.sql").exists() == (project / "images").exists() == (kind is Guestbook)
        # The test is outside the host, so it cannot use that address.
        override = {"services": {"web": {"ports": [f"9000:{kind.port}"]}}}
        (project / "compose.override.yaml").write_text(json.dumps(override))
        run = partial(host.exec, "env", "DOCKER_HOST=unix:///run/docker.sock", f"DOCKER_CONFIG={plugins.parent}")
        with platform.trust_registry():
            host.start_host()
            host.start_engine()
            print(run("sh", "-c", start))
        application.visitor._transport = ReverseProxy(host.address)
        application.wait_until_served()
        run("curl", "--fail", "--noproxy", "*", "--header", f"Host: {kind.name}.example.com", "http://127.0.0.1:8080/")
        application.check_data()
        application.run_journey()
