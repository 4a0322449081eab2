"""Tests saving clusters with `login` and switching between them with `context`."""

import json
import stat
import types
from pathlib import Path
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner

from hivemind.cli.connection.session import Session
from hivemind.cli.main import cli
from hivemind.client import Client
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.fake_client import connect_cli


@pytest.fixture
def hivemind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Runs a command. Returns the result, and the host and the token that the last request had."""
    requests: list[httpx2.Request] = []

    def answer(request: httpx2.Request) -> httpx2.Response:
        requests.append(request)
        data: dict[str, Any] = {
            "id": "c1",
            "node_id": "far",
            "message": "",
            "token": f"of-{request.url.host}",
            "username": "admin",
            "expires_at": "2030-01-01T00:00:00Z",
        }
        nodes = [{"id": "far", "address": "10.0.0.1"}, {"id": "here", "address": "10.0.0.2"}]
        data |= {"nodes": nodes, "pagination": {"next_offset": None}}
        return httpx2.Response(200, json={"success": True, "data": data})

    def client(session: Session, *, anonymous: bool = False) -> Client:
        credentials = None if anonymous else session.credentials
        return Client(*session.servers, credentials=credentials, transport=httpx2.MockTransport(answer))

    connect_cli(monkeypatch, client)
    for name in ("HIVEMIND_SERVER", "HIVEMIND_TOKEN", "HIVEMIND_USERNAME", "HIVEMIND_PASSWORD"):
        monkeypatch.delenv(name, raising=False)

    def run(*arguments: str, **env: str) -> tuple[Any, str, str | None]:
        result = CliRunner().invoke(cli, arguments, env={"HOME": str(tmp_path), **env})
        last = requests[-1] if requests else httpx2.Request("GET", "http://none")
        return result, last.url.host, last.headers.get("Authorization")

    return run


def test_the_server_of_the_last_login_is_the_default(hivemind: Any, tmp_path: Path) -> None:
    for host, name in (("a", ()), ("b", ("--context", "prod"))):
        assert hivemind("login", "--server", f"http://{host}:4483", "--password", "x", *name)[0].exit_code == 0
    assert hivemind("node", "ls")[1:] == ("b", "Bearer of-b")
    assert hivemind("node", "ls", HIVEMIND_SERVER="http://c:4483")[1:] == ("c", "Bearer of-b")
    assert hivemind("context", "use", "a")[0].exit_code == 0
    assert hivemind("node", "ls")[1:] == ("a", "Bearer of-a")
    listed = json.loads(hivemind("context", "ls", "-o", "json")[0].stdout)
    assert [(row["name"], row["current"], row["logged_in"]) for row in listed] == [
        ("a", True, True),
        ("prod", False, True),
    ]
    for file in (tmp_path / ".hivemind").iterdir():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert hivemind("logout")[0].exit_code == 0
    assert hivemind("node", "ls")[1:] == ("a", None)
    assert hivemind("context", "rm", "a")[0].exit_code == 0
    assert hivemind("node", "ls")[1:] == ("127.0.0.1", None)
    result = hivemind("context", "use", "a")[0]
    assert (result.exit_code, "there are: prod" in result.output) == (ExitCode.USAGE, True)


def test_a_token_file_without_contexts_is_read(hivemind: Any, tmp_path: Path) -> None:
    (tmp_path / ".hivemind").mkdir()
    (tmp_path / ".hivemind/token").write_text("old\n")
    assert hivemind("node", "ls")[1:] == ("127.0.0.1", "Bearer old")
    assert hivemind("logout")[0].exit_code == 0
    assert not (tmp_path / ".hivemind/token").exists()


@pytest.fixture
def data_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where a daemon of this machine would have its data."""
    monkeypatch.setattr("hivemind.cli.commands.cluster.cluster._list_default_data_dirs", lambda: [tmp_path / "data"])
    return tmp_path / "data"


def test_leave_never_falls_back_to_another_node(hivemind: Any, data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This machine's node has left already, is in another cluster, or is known by the address of a NAT."""
    data_dir.mkdir()
    monkeypatch.setattr("psutil.net_if_addrs", lambda: {"lo": [types.SimpleNamespace(address="127.0.0.1")]})
    hivemind("login", "--server", "http://10.0.0.1:4483", "--username", "admin", "--password", "x")
    result, *_ = hivemind("leave", "--yes")
    assert (result.exit_code, "--server http://10.0.0.1:4483" in result.output) == (ExitCode.USAGE, True), result.output
    hivemind("login", "--server", "http://localhost:4483", "--username", "admin", "--password", "x")
    assert "Node far at 10.0.0.1 is draining" in hivemind("leave", "--yes")[0].output


@pytest.mark.usefixtures("data_dir")
def test_leave_targets_the_local_node(hivemind: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last login may be at another machine. With --server, its node is meant."""
    address = types.SimpleNamespace(address="10.0.0.2")
    hivemind("login", "--server", "http://10.0.0.1:4483", "--username", "admin", "--password", "x")
    for own, server, leaving in (
        ({"eth0": [address]}, [], "here at 10.0.0.2"),
        ({"eth0": [address]}, ["--server", "http://10.0.0.1:4483"], "far at 10.0.0.1"),
        ({}, [], "far at 10.0.0.1"),
    ):
        monkeypatch.setattr("psutil.net_if_addrs", lambda own=own: own)
        result, *_ = hivemind("leave", "--yes", *server)
        assert f"Node {leaving} is draining" in result.output


def test_a_command_can_target_another_context(hivemind: Any) -> None:
    """The flag may stand before or after the command, and takes precedence over the environment."""
    for host in ("a", "b"):
        assert hivemind("login", "--server", f"http://{host}:4483", "--password", "x")[0].exit_code == 0
    for typed in (("--context", "a", "node", "ls"), ("node", "ls", "--context", "a")):
        assert hivemind(*typed, HIVEMIND_SERVER="http://c:4483")[1:] == ("a", "Bearer of-a")
    assert hivemind("node", "ls", "--context", "a", "--server", "http://10.0.0.1:80")[1:] == ("10.0.0.1", "Bearer of-a")
    assert hivemind("node", "ls")[1:] == ("b", "Bearer of-b")
    result = hivemind("node", "ls", "--context", "c")[0]
    assert (result.exit_code, "there are: a, b" in result.output) == (ExitCode.USAGE, True), result.output
