"""Tests deploying a compose project on real engines until it serves requests."""

from pathlib import Path

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster, plan_stored_stack
from tests.support.cli import command_line
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 18095
COMPOSE = """
services:
  migrate:
    image: busybox:local
    command: sh -c 'echo migrated > /state/version'
    volumes: [state:/state]
  db:
    image: busybox:local
    command: sh -c 'httpd -f -p 5432 -h /run/secrets'
    secrets: [password]
    container_name: shop_db
    stop_grace_period: 200ms
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://localhost:5432/password"], interval: 1s}
  web:
    image: busybox:local
    command: >
      sh -c 'wget -q -O /tmp/password http://shop_db:5432/password;
      cat /site/index.html /tmp/password /state/version /plugins/*/name > /tmp/index.html;
      echo seen > /plugins/one/name; exec httpd -f -p 80 -h /tmp'
    volumes:
      - ./site:/site:ro
      - state:/state:ro
      - ./plugins:/plugins
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    read_only: true
    tmpfs: /tmp
    stop_grace_period: 200ms
    ports: ["${PORT}:80"]
volumes: {state: {}}
secrets: {password: {file: password.txt}}
"""


def test_a_compose_project_runs_unchanged(cluster: LabCluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / ".env").write_text(f"PORT={PORT}\n")
    (tmp_path / "password.txt").write_text("s3cret\n")
    (tmp_path / "site").mkdir()
    page = tmp_path / "site/index.html"
    page.write_text("one\n")
    (tmp_path / "plugins/one").mkdir(parents=True)
    (tmp_path / "plugins/one/name").write_text("plugin\n")
    run = command_line(cluster, 2)
    options = ("-f", str(tmp_path / "compose.yaml"), "--timeout", "180")

    deployed = run("stack", "deploy", "shop", *options)
    assert deployed.exit_code == 0, deployed.output

    def answer() -> str:
        return httpx2.get(f"http://{cluster.node(3).address}:{PORT}/").text

    wait_until(lambda: answer() == "one\ns3cret\nmigrated\nplugin\n", 60, "the page", errors=NOT_YET)
    assert "shop" in run("stack", "ls").output
    planned = run("stack", "diff", "blog", "-f", "-", stdin="services: {web: {image: busybox:local}}")
    assert planned.output.split()[-3:] == ["create", "app", "web"]

    page.write_text("two\n")
    assert run("stack", "deploy", "shop", *options).exit_code == 0
    # The volume keeps its changes.
    wait_until(lambda: answer() == "two\ns3cret\nmigrated\nseen\n", 60, "the page with the new file", errors=NOT_YET)

    assert plan_stored_stack(cluster, 3, "shop") == {"none", "start"}, "without the secret's file; `migrate` runs again"

    removed = run("stack", "rm", "shop", "--volumes")
    assert removed.exit_code == 0, removed.output
    for name in ("db", "migrate", "web"):
        cluster.wait_no_containers(f"shop/{name}")
    assert cluster.get(1, "/volumes", consistent="true")["volumes"] == []
