"""Tests nginx, PostgreSQL and Redis run like their official images: non-root and with read-only roots."""

import secrets
import subprocess
from pathlib import Path

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.reached import STALL
from tests.support.cli import command_line
from tests.support.constant_requests import Requests
from tests.support.program_images import (
    NGINX_IMAGE,
    POSTGRES_IMAGE,
    REDIS_IMAGE,
    missing_programs,
    nginx_archive,
    postgres_archive,
    redis_archive,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

WEB, CACHE = 18201, 18202
NGINX_CONF = """
worker_processes 1;
pid /tmp/nginx.pid;
error_log /dev/stderr notice;
events {}
http {
  access_log /dev/stdout;
  client_body_temp_path /tmp/b; proxy_temp_path /tmp/p; fastcgi_temp_path /tmp/f; uwsgi_temp_path /tmp/u;
  scgi_temp_path /tmp/s;
  server { listen 8080; root /run/secrets; }
}
"""
DATABASE = f"""
name: db
image: {POSTGRES_IMAGE}
user: "999"
read_only: true
env: {{PGDATA: /data/pgdata, POSTGRES_PASSWORD_FILE: /run/secrets/password}}
fs_group: 999
volumes: ["data:/data"]
secrets: [{{name: password, mode: "0400", uid: 999}}]
scratch: ["/tmp", "/run/postgresql"]
"""


def test_common_images_work_with_secrets_and_config_updates(cluster: LabCluster, tmp_path: Path) -> None:
    """Secrets are in no file of the engines and daemons, and a new version reaches nginx without a failed request."""
    missing = missing_programs()
    if missing:
        pytest.skip(f"not installed: {missing} (Debian: apt-get install {missing})")
    for archive in (nginx_archive(), redis_archive(), postgres_archive()):
        path = tmp_path / "image.tar"
        path.write_bytes(archive)
        for host in cluster.lab.hosts:
            host.docker("load", "-q", "-i", str(path))
        path.unlink()
    run = command_line(cluster, 1)

    def done(*arguments: str, stdin: str | None = None) -> str:
        result = run(*arguments, stdin=stdin)
        assert result.exit_code == 0, f"{arguments}: {result.output}"
        return result.output

    old, new = secrets.token_hex(12), secrets.token_hex(12)
    done("secret", "create", "password", "-", stdin=old)
    done("config-file", "create", "nginx.conf", "-", stdin=NGINX_CONF)
    (tmp_path / "db.yaml").write_text(DATABASE)
    web = ("--name", "web", "--image", NGINX_IMAGE, "--replicas", "2", "--port", f"{WEB}:8080", "--user", "101")
    locked = (
        "--read-only",
        "--tmpfs",
        "/tmp",
        "--cap-drop",
        "ALL",
        "--health-http",
        "8080/password",
        "--drain-timeout",
        STALL,
    )
    done("app", "deploy", *web, *locked, "--config", "nginx.conf:/etc/nginx/nginx.conf", "--secret", "password")
    done("app", "deploy", "-f", str(tmp_path / "db.yaml"))
    cache = ("--name", "cache", "--image", REDIS_IMAGE, "--read-only", "-v", "cache:/data", "--port", f"{CACHE}:6379")
    done("app", "deploy", *cache, "--", "--maxmemory", "20mb", "--protected-mode", "no")

    database_log = "database system is ready to accept connections"
    wait_until(lambda: database_log in done("app", "logs", "db"), 60, database_log)
    assert "maxmemory" in done("app", "info", "cache")
    url = f"http://{cluster.node(2).address}:{WEB}/password"
    wait_until(lambda: httpx2.get(url).text == old, 60, "the published port of another node", errors=NOT_YET)
    seen = Requests(url)
    with seen:
        wait_until(lambda: seen.answers[old] > 10, 60, "requests")
        done("secret", "update", "password", "-", stdin=new)
        wait_until(lambda: seen.answers[new] > 10, 60, "the new version")
        wait_until(lambda: "in_progress" not in done("deployment", "ls"), 60, "the end of the rollout")
    assert seen.problems == []
    assert set(seen.answers) == {old, new}
    httpx2.get(f"http://{cluster.node(3).address}:{WEB}/none")
    wait_until(
        lambda: {"GET /none", "[error]"} <= _find_log_markers(done("app", "logs", "web")), 60, "both logs of nginx"
    )

    backup = tmp_path / "backup"
    done("admin", "backup", str(backup))
    folders = [backup, cluster.data_dir, *(host.folder for host in cluster.lab.hosts)]
    assert _files_with("nginx.conf", folders), "the search finds what is there"
    assert _files_with(old, folders) == _files_with(new, folders) == []


def _find_log_markers(log: str) -> set[str]:
    return {text for text in ("GET /none", "[error]") if text in log}


def _files_with(text: str, folders: list[Path]) -> list[str]:
    command = ["grep", "-rlaF", "--devices=skip", "--exclude-dir=merged", "--", text, *map(str, folders)]
    return subprocess.run(command, capture_output=True, text=True).stdout.splitlines()
