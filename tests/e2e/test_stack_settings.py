"""Tests stack settings with real containers and proxies, including deploys by the 0.6.0 CLI."""

import json
import subprocess
from pathlib import Path

import httpx2
import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.support.cluster import clean_environment
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy]
DOMAIN = "kiosk.example.com"


def write_project(file: Path, version: int) -> None:
    """The service declares no port."""
    script = (
        f"trap exit TERM; mkdir /www; echo {version} $$KEY $$TOKEN >/www/index.html; httpd -h /www; sleep 999 & wait"
    )
    web = {"image": "busybox:local", "pull_policy": "never", "command": ["sh", "-c", script]}
    file.write_text(json.dumps({"services": {"web": web | {"environment": {"KEY": "${KEY:-none}"}}}}))


def test_a_domain_change_restarts_no_container_and_settings_survive_an_older_client(
    cluster: LabCluster, tmp_path: Path
) -> None:
    def run(*words: str) -> None:
        done = cluster.cli(1, *words)
        assert done.returncode == 0, done.stderr

    def wait_for_page(text: str) -> None:
        def is_served() -> bool:
            url = f"http://{cluster.node(2).address}/"
            return httpx2.get(url, headers={"Host": DOMAIN}, trust_env=False).text == f"{text}\n"

        wait_until(is_served, 60, f"the page {text!r}", errors=(httpx2.TransportError,))

    file = tmp_path / "compose.yaml"
    write_project(file, 1)
    run("env", "set", "-n", "kiosk", "--secret", "KEY=hunter2")
    run("env", "set", "-n", "kiosk", "--service", "web", "--secret", "TOKEN=x")
    run("stack", "deploy", "kiosk", "-f", str(file))
    (before,) = cluster.containers(1, "kiosk/web")
    run("domain", "add", f"http://{DOMAIN}=80", "web", "-n", "kiosk", "--save")
    wait_for_page("1 hunter2 x")
    assert [each["engine_id"] for each in cluster.containers(1, "kiosk/web")] == [before["engine_id"]]

    write_project(file, 2)
    older = [*released_program(tmp_path / "release", RELEASES[6]), "stack", "deploy", "kiosk", "-f", str(file)]
    environment = clean_environment() | cluster.login_variables(1)
    done = subprocess.run(older, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    wait_for_page("2 hunter2 x")
    run("stack", "rm", "kiosk", "--volumes")
