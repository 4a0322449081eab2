"""Tests upgrading a catalogue app whose image tag changes in a registry, on a real daemon with Docker."""

import secrets
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.browser import chromium, list_accessibility_violations, load, logged_in
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.registry import Registry
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.browser]

TEMPLATE = """services:
  web:
    image: IMAGE
    environment: ["TITLE=${TITLE:-one}"]
    deploy: {update_config: {monitor: 2s}}
"""
SERVER = ("sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait")


def test_an_app_is_upgraded_only_on_request_and_a_failed_image_is_not_retried(docker_host: str, tmp_path: Path) -> None:
    with (
        Registry() as registry,
        Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster,
    ):
        cli, name, template = command_line(cluster, 1), f"t{secrets.token_hex(4)}", tmp_path / "wiki.yaml"
        tag = f"{name}:latest"
        template.write_text(TEMPLATE.replace("IMAGE", f"{registry.host}/{tag}"))

        def run(*words: str, exit_code: int = 0) -> str:
            done = cli(*words)
            assert done.exit_code == exit_code, done.output
            return done.output

        def read_version() -> str:
            return cluster.cli(1, "exec", "web", "-n", "wiki", "--", "sh", "-c", "echo $VERSION $TITLE").stdout.strip()

        digests = [registry.push(tag, command=SERVER, VERSION="1")]
        try:
            run("catalog", "install", str(template))
            digests.append(registry.push(tag, command=SERVER, VERSION="2"))
            run("catalog", "install", str(template), "--set", "TITLE=two")
            assert (read_version(), run("catalog", "ls").split()[-1]) == ("1 two", "web")
            assert "Stack wiki is upgraded." in run("catalog", "upgrade", "wiki")
            assert (read_version(), run("catalog", "ls").split()[-1]) == ("2 two", "none")

            digests.append(registry.push(tag, command=("false",), VERSION="3"))
            run("catalog", "upgrade", "wiki", exit_code=1)
            assert "--retry" in run("catalog", "upgrade", "wiki")
            assert "web (rolled back)" in run("catalog", "ls")
            assert read_version() == "2 two"

            digests.append(registry.push(tag, command=SERVER, VERSION="4"))
            assert "can be upgraded" in run("catalog", "upgrade", "wiki", "--dry-run")
            with chromium() as browser:
                page = logged_in(browser, cluster).new_page()
                load(page, f"{cluster.node(1).url}/catalog/installed")
                page.get_by_role("row").filter(has_text="newer image").get_by_role("button", name="Upgrade").click()
                expect(page.get_by_role("dialog")).to_contain_text(digests[-1][7:19])
                assert not list_accessibility_violations(page)
                page.get_by_role("dialog").get_by_role("button", name="Upgrade").click()
                page.wait_for_url("**/stacks/wiki")
            wait_until(lambda: read_version() == "4 two", 60, "the upgrade from the dashboard", poll_s=2)
            with cluster.client(1) as client:
                newest = client.get("/api/stacks/wiki/deploys").json()["data"]["deploys"][0]
            assert (newest["source"]["kind"], newest["atomic"]) == ("upgrade", True)
        finally:
            cluster.stop()
            for digest in digests:
                EngineApi(docker_host).request("DELETE", f"/images/{registry.host}/{name}@{digest}?force=1")
