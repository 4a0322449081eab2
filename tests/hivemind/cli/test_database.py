"""Tests ``hivemind database`` and the database flags of apps. tests/e2e/test_postgres_manual.py uses real servers."""

import json
import shlex
import time
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner, Result

from hivemind.cli.commands.apps import update
from hivemind.cli.commands.databases import database
from hivemind.cli.main import cli
from hivemind.cli.templates import data_loss
from hivemind.client import Client, SyncClient, plain


class Server:
    """Answers all requests. An upgrade ends at once, in `stage`."""

    def __init__(self) -> None:
        self.app: dict[str, Any] = {"name": "db", "image": "pg:17", "volumes": [{"name": "data", "mount_path": "/a/b"}]}
        self.stage = "completed"
        self.reads_before_start = 0
        self.warnings: list[str] = []
        self.posts: list[tuple[Any, float]] = []

    def answer(self, method: str, path: str, body: Any, timeout_s: float) -> Any:
        if method == "POST":
            assert self.reads_before_start <= 0
            self.posts.append((body, timeout_s))
            if path.endswith("/upgrade") and self.stage == "completed" and not body["check"]:
                self.app = {**self.app, "image": "pg:18", "volumes": [{"name": "data", "mount_path": "/a"}]}
            restored = {"volume": "data", "restored_to": "", "schedule": "nightly", "backup": "base"}
            return {"name": "db", "namespace": "default", "id": "1", "message": "The answer", **restored}
        if path.startswith("/api/apps"):
            return self.app
        self.reads_before_start -= 1
        if self.reads_before_start > 0:
            return {"name": "db", "namespace": "default", "volume": None, "protection": "unknown"}
        upgrade = {"id": "1", "image": "pg:18", "stage": self.stage, "message": "The result", "finished_at": "now"}
        return {
            "name": "db",
            "namespace": "default",
            "volume": "data",
            "upgrade": {**upgrade, "warnings": self.warnings},
        }


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    made = Server()

    def send(
        client: object, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], s: float
    ) -> plain._HttpResponse:
        data = made.answer(method, urlsplit(url).path, json.loads(content or "null"), s)
        return plain._HttpResponse(200, {}, json.dumps({"success": True, "data": data}).encode())

    async def send_async(*arguments: Any) -> plain._HttpResponse:
        return send(*arguments)

    monkeypatch.setattr(plain.PlainClient, "_send", send_async)
    monkeypatch.setattr(Client, "_send", send_async)
    monkeypatch.setattr(SyncClient, "_send", send)
    monkeypatch.setattr(database, "_wait_for_database_start", lambda session, name: None)
    return made


@pytest.fixture
def east_of_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        yield
    time.tzset()


def run_cli(command: str, typed: str | None = None) -> Result:
    return CliRunner().invoke(cli, ["--server", "http://127.0.0.1:9", *shlex.split(command)], input=typed)


@pytest.mark.parametrize("in_pool", [True, False])
def test_info_names_the_storage_pool_only_for_a_volume_outside_it(
    server: Server, monkeypatch: pytest.MonkeyPatch, in_pool: bool
) -> None:
    responses = {
        "/api/databases/db": {"name": "db", "namespace": "default", "volume": "data", "archives": []},
        "/api/volumes/data": {"in_pool": in_pool},
    }
    monkeypatch.setattr(server, "answer", lambda method, path, *_: responses[path])
    monkeypatch.setattr(database, "fetch_database_login", lambda *_, show_url: None)
    done = run_cli("database info db")
    assert "hivemind backup init" in done.stdout, done.output
    assert ("storage pool" in done.stdout) is not in_pool


@pytest.mark.usefixtures("east_of_utc")
@pytest.mark.parametrize("text", ["2026-03-01 14:02", "2026-03-01T13:02:00Z", "2026-03-01 13:02:00 UTC"])
def test_a_restore_shows_its_time_in_utc_and_has_no_short_timeout(server: Server, text: str) -> None:
    done = run_cli(f"database restore db --to '{text}' --replace")
    assert done.exit_code == 0, done.output
    assert "2026-03-01 13:02:00 UTC" in done.stderr
    assert [(body["to"], body.get("dry_run")) for body, _ in server.posts] == [
        ("2026-03-01T13:02:00+00:00", dry_run) for dry_run in (True, None)
    ]
    assert min(limit_s for _, limit_s in server.posts) > 86400


def test_a_restore_waits_until_a_new_database_has_reported_its_volume(server: Server) -> None:
    server.reads_before_start = 3
    done = run_cli("database restore db --to latest --replace")
    assert done.exit_code == 0, done.output
    assert [body["to"] for body, _ in server.posts] == ["latest", "latest"]


def test_the_python_client_waits_for_a_restore(server: Server) -> None:
    with SyncClient("http://127.0.0.1:9") as client:
        assert client.restore_database("db", "2026-03-01T13:02:00Z").backup == "base"
    assert server.posts[0][1] > 86400


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("restore db --to yesterday", "--to"),
        ("restore db --to 2026-03-01 --replace --name other", "--name"),
        ("upgrade db", "--image"),
        ("upgrade db --cancel --check", "--cancel"),
    ],
)
def test_an_invalid_value_names_its_flag(server: Server, command: str, named: str) -> None:
    done = run_cli(f"database {command}")
    assert (done.exit_code, server.posts) == (2, [])
    assert named in done.stderr


def test_an_upgrade_prints_the_lines_to_change(server: Server) -> None:
    done = run_cli("database upgrade db --image pg:18")
    assert done.exit_code == 0, done.output
    assert done.output.endswith("before the next deploy:\n  image: pg:18\n  volumes: data:/a\n")


@pytest.mark.parametrize("flags", ["", "--check", "--yes"])
def test_a_non_interactive_upgrade_warns_about_what_it_drops(server: Server, flags: str) -> None:
    server.warnings = ["Slots are dropped"]
    done = run_cli(f"database upgrade db --image pg:18 {flags}")
    assert (done.exit_code, len(server.posts), done.stderr.count("warning: Slots are dropped")) == (0, 1, 1)


@pytest.mark.parametrize("flags", ["", "--detach"])
@pytest.mark.parametrize(("typed", "checks"), [("y", [True, False]), ("n", [True])])
def test_an_interactive_upgrade_asks_for_confirmation_after_the_check(
    server: Server, monkeypatch: pytest.MonkeyPatch, flags: str, typed: str, checks: list[bool]
) -> None:
    for module in (database, data_loss):
        monkeypatch.setattr(module, "may_ask", lambda yes: not yes)
    server.warnings = ["Slots are dropped"]
    done = run_cli(f"database upgrade db --image pg:18 {flags}", typed)
    assert [body["check"] for body, _ in server.posts] == checks
    before, question, after = done.stderr.partition("despite these warnings?")
    assert (before.count("Slots are dropped"), bool(question), after.count("Slots")) == (1, True, 0)


def test_a_failed_upgrade_exits_with_its_reason(server: Server) -> None:
    server.stage = "failed"
    done = run_cli("database upgrade db --image pg:18")
    assert (done.exit_code, done.stderr) == (1, "hivemind: the upgrade of db has failed: The result\n")


@pytest.mark.parametrize(
    ("flags", "fields"),
    [
        ("--without-copy continue", {"database": "postgres", "without_copy": "continue"}),
        ("--database off", {}),
        ("--unset database", {}),
    ],
)
def test_an_update_changes_the_fields(monkeypatch: pytest.MonkeyPatch, flags: str, fields: dict[str, str]) -> None:
    bodies: list[Any] = []

    async def read_spec(client: object, name: str) -> dict[str, Any]:
        return {"name": "db", "image": "pg:17", "database": "postgres", "without_copy": "wait"}

    monkeypatch.setattr(Client, "app_spec", read_spec)
    monkeypatch.setattr(update, "update_app_and_wait", lambda session, body, *_, pulls: bodies.append(body))
    done = run_cli(f"app update db {flags}")
    assert bodies == [{"name": "db", "image": "pg:17", **fields}], done.output
