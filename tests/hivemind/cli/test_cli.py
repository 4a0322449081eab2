"""Tests the CLI's options, input validation and output against a mock API."""

import contextlib
import json
import os
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import httpx2
import pytest
import yaml
from click.testing import CliRunner, Result

from consensus.atomic_files import open_private_replacement
from hivemind.cli.connection.session import Session
from hivemind.cli.main import cli
from hivemind.client import Client
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.fake_client import connect_cli

Hivemind = Callable[..., Result]
VOLUMES = [
    {"name": f"v{number}", "size": None, "type": "local", "used_by": [], "created_at": "2025-06-01T12:00:00Z"}
    for number in range(3)
]


DIGEST = "sha256:" + "0123456789abcdef" * 4
JOB = {
    "name": "report",
    "image": "report:1",
    "image_digest": DIGEST,
    "schedule": "@daily",
    "suspended": True,
    "env": {"A": "1", "B": "2"},
    "volumes": [{"name": "data", "mount_path": "/data"}],
}


class Api:
    """Answers like the API, and records the requests."""

    def __init__(self) -> None:
        self.requests: list[httpx2.Request] = []

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        self.requests.append(request)
        path = request.url.path.removeprefix("/api")
        if path == "/volumes":
            offset = int(request.url.params["offset"])
            pages = {"next_offset": offset + 1 if offset < 2 else None}
            return _success_response({"volumes": VOLUMES[offset : offset + 1], "total": 3, "pagination": pages})
        if path == "/deploy":
            assert request.url.params.get("dry_run") == "true"
            planned = {"node_id": "n1", "message": "score 0.50", "score": {"total": 0.5}}
            return _success_response(
                {"app_id": "web", "placements": [planned], "preempted": ["low.1.0"], "message": "1 of 1"}
            )
        if path == "/deployments":
            return _success_response(
                {"id": "deployment-1", "app_name": "web", "message": "Deployment created successfully"}
            )
        if path == "/apps/web/history":
            spec = {"name": "web", "image": "web:1", "image_digest": DIGEST}
            entry = {"number": 1, "image": "web:1", "image_digest": DIGEST, "current": True, "reason": "deployed"}
            return _success_response({"revisions": [entry | {"created_at": "2025-06-01T12:00:00Z", "spec": spec}]})
        if path == "/apps/web" and request.method == "PUT":
            return _success_response(
                {"name": "web", "deployment_id": "d1", "message": "Done", "warnings": ["it is not pinned"]}
            )
        if path == "/apps/web":
            return _success_response({"name": "web", "replicas": 2})
        if path == "/jobs/report":
            return _success_response({"name": "report", "spec": JOB, "message": "Job updated successfully"})
        if path == "/volumes/create":
            return _success_response(
                {"name": json.loads(request.content)["name"], "message": "Volume created successfully"}
            )
        if path == "/health":
            nodes = {"status": "healthy", "total": 1, "healthy": 1, "unhealthy": 0}
            alerts = {"critical": 1, "warning": 0, "info": 0}
            return _success_response(
                {"status": "healthy", "leader": "n1", "components": {"nodes": nodes}, "alerts": alerts}
            )
        error = {"code": "resource_not_found", "message": "no such resource"}
        return httpx2.Response(404, json={"success": False, "error": error})


def _success_response(data: Any) -> httpx2.Response:
    return httpx2.Response(200, json={"success": True, "data": data})


@pytest.fixture
def api() -> Api:
    return Api()


@pytest.fixture
def hivemind(api: Api, monkeypatch: pytest.MonkeyPatch) -> Hivemind:
    def client(session: Session, *, anonymous: bool = False) -> Client:
        transport = httpx2.MockTransport(api)
        credentials = None if anonymous else session.credentials
        return Client(*session.servers, credentials=credentials, transport=transport)

    connect_cli(monkeypatch, client)
    for name in ("HIVEMIND_SERVER", "HIVEMIND_TOKEN", "HIVEMIND_USERNAME", "HIVEMIND_PASSWORD"):
        monkeypatch.delenv(name, raising=False)
    return lambda *arguments, **env: CliRunner().invoke(cli, arguments, env=env)


def test_every_command_has_a_help_text() -> None:
    def walk(command: click.Command, name: str) -> Iterator[str]:
        if not command.help:
            yield name
        for inner, each in (command.commands if isinstance(command, click.Group) else {}).items():
            yield from walk(each, f"{name} {inner}")

    assert not list(walk(cli, "hivemind"))


def test_help_imports_no_slow_library() -> None:
    """Libraries that only some commands need are imported by those commands."""
    program = "import sys, hivemind.cli.main; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert not {"httpx2", "trio", "rich", "nacl", "hypercorn", "quart"} & set(done.stdout.split())


def test_a_private_file_is_complete_or_absent_and_only_its_owner_can_read_it(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    with contextlib.suppress(OSError), open_private_replacement(path) as file:
        file.write(b"half of it")
        raise OSError("the connection broke")
    assert not list(tmp_path.iterdir())
    for content in (b"one", b"another"):
        with open_private_replacement(path) as file:
            file.write(content)
            assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == 0o600
        assert path.read_bytes() == content
    assert list(tmp_path.iterdir()) == [path]


def test_a_list_includes_all_pages(hivemind: Hivemind, api: Api) -> None:
    result = hivemind("volume", "ls", "-o", "json")
    assert json.loads(result.stdout) == VOLUMES
    assert [request.url.params["offset"] for request in api.requests] == ["0", "1", "2"]


def test_a_table_in_a_pipe_is_not_wrapped(hivemind: Hivemind) -> None:
    lines = hivemind("volume", "ls").stdout.splitlines()
    assert [line.split()[0] for line in lines if line.strip().startswith("v")] == ["v0", "v1", "v2"]
    assert "None" not in "".join(lines)
    assert "[]" not in "".join(lines)


def test_flags_of_a_deployment_override_its_file(hivemind: Hivemind, api: Api, tmp_path: Path) -> None:
    file = tmp_path / "deployment.yaml"
    canary = {"type": "canary", "percentage": 10}
    whole = {"app_name": "web", "image": "web:2", "strategy": canary, "environment": {"A": "1", "B": "2"}}
    file.write_text(yaml.safe_dump(whole))
    for flags, changed in (
        ([], {}),
        (["api", "--replicas", "3"], {"app_name": "api", "replicas": 3}),
        (["-e", "B=3", "-l", "tier=front"], {"environment": {"A": "1", "B": "3"}, "labels": {"tier": "front"}}),
        (["--interval", "5m"], {"strategy": {**canary, "interval": "5m"}}),
        (["--strategy", "simple"], {"strategy": {"type": "simple"}}),
    ):
        result = hivemind("deployment", "create", "-f", str(file), *flags)
        assert result.exit_code == 0, result.output
        assert json.loads(api.requests[-1].content) == {**whole, **changed}, flags


@pytest.mark.parametrize(
    ("content", "flags", "message"),
    [
        (b"image: web:2", [], "APP_NAME is required (or `app_name` in the file)"),
        (b"app_name: [", [], "is neither YAML nor JSON"),
        (b"\xff\xfe\x00", [], "is neither YAML nor JSON"),
        (b"- web", [], "expected a mapping, the body of the request"),
        (b"{app_name: web, strategy: canary}", [], "strategy: expected a mapping in the file, got 'canary'"),
        (b"{app_name: web, labels: [a]}", ["-l", "b=c"], "labels: expected a mapping in the file, got ['a']"),
        (None, [], "Is a directory"),
    ],
)
def test_a_file_without_a_valid_deployment_is_refused(
    hivemind: Hivemind, api: Api, tmp_path: Path, content: bytes | None, flags: list[str], message: str
) -> None:
    file = tmp_path if content is None else tmp_path / "file"
    if content is not None:
        file.write_bytes(content)
    result = hivemind("deployment", "create", "-f", str(file), *flags)
    assert (result.exit_code, api.requests) == (ExitCode.USAGE, [])
    assert message in result.output


def test_output_can_be_yaml(hivemind: Hivemind) -> None:
    result = hivemind("volume", "create", "data", "--output", "yaml")
    assert yaml.safe_load(result.stdout) == {"name": "data", "message": "Volume created successfully"}


def test_status_is_a_table(hivemind: Hivemind) -> None:
    result = hivemind("status").stdout
    assert "1 critical" in result
    assert "COMPONENT" in result
    assert json.loads(hivemind("status", "-o", "json").stdout)["alerts"] == {"critical": 1, "warning": 0, "info": 0}


@pytest.mark.parametrize(
    ("arguments", "env", "host", "token"),
    [
        (["volume", "ls"], {}, "127.0.0.1", None),
        (["volume", "ls"], {"HIVEMIND_SERVER": "http://env:1", "HIVEMIND_TOKEN": "e"}, "env", "e"),
        (
            ["--server", "http://outer:1", "--token", "o", "volume", "ls"],
            {"HIVEMIND_SERVER": "http://env:1"},
            "outer",
            "o",
        ),
        (["--server", "http://outer:1", "volume", "ls", "--server", "http://inner:1"], {}, "inner", None),
        (["volume", "ls", "--server", "http://first:1,http://second:1"], {}, "first", None),
    ],
)
def test_options_follow_their_precedence_order(
    hivemind: Hivemind, api: Api, arguments: list[str], env: dict[str, str], host: str, token: str | None, tmp_path: Any
) -> None:
    assert hivemind(*arguments, HOME=str(tmp_path), **env).exit_code == 0
    assert api.requests[0].url.host == host
    assert api.requests[0].headers.get("Authorization") == (None if token is None else f"Bearer {token}")


@pytest.mark.parametrize("server", ["node-1", "node-1:4483", "ftp://node-1", "http://a:1,b"])
def test_the_server_option_must_be_a_url(hivemind: Hivemind, server: str) -> None:
    for arguments in (["--server", server, "status"], ["status", "--server", server]):
        result = hivemind(*arguments)
        assert result.exit_code == ExitCode.USAGE
        assert "expected a URL" in result.output


def test_a_missing_resource_has_its_exit_code(hivemind: Hivemind) -> None:
    result = hivemind("service", "info", "nope")
    assert result.exit_code == ExitCode.NOT_FOUND
    assert result.stderr == "hivemind: no such resource\n"
    assert result.stdout == ""


def test_wrong_input_names_the_flag(hivemind: Hivemind, api: Api) -> None:
    for arguments, named in (
        (["--port", "abc"], "--port"),
        (["--env", "X"], "--env"),
        (["--volume", "data"], "--volume"),
        (["--autoscale", "2-many@50"], "--autoscale"),
        ([], "--name"),
    ):
        result = hivemind("app", "deploy", "--image", "x", *(["--name", "a"] if arguments else []), *arguments)
        assert result.exit_code == ExitCode.USAGE
        assert named in result.output
    assert api.requests == []


def test_a_plan_is_a_dry_run_and_explains_the_placement(hivemind: Hivemind) -> None:
    result = hivemind("app", "plan", "--name", "web", "--image", "busybox")
    assert result.exit_code == 0, result.output
    for word in ("n1", "0.5", "score 0.50", "low.1.0", "1 of 1"):
        assert word in result.output


def test_the_flags_of_a_deploy_become_its_body(hivemind: Hivemind, api: Api) -> None:
    flags = ["--autoscale", "2-10@60", "--depends-on", "db", "--depends-on", "cache:started"]
    flags += ["--min-available", "50%", "--reschedule-after", "5m", "--keep-lost", "--stop-grace-period", "30s"]
    flags += ["--toleration", "gpu", "--toleration", "tier=gold:NoExecute"]
    assert hivemind("app", "plan", "--name", "web", "--image", "busybox", *flags).exit_code == 0
    assert json.loads(api.requests[0].content) == {
        "name": "web",
        "image": "busybox",
        "autoscale": {"min": 2, "max": 10, "cpu_target": 60},
        "depends_on": [{"app": "db", "condition": "healthy"}, {"app": "cache", "condition": "started"}],
        "min_available": "50%",
        "reschedule_after": "5m",
        "keep_lost": True,
        "stop_grace_period": "30s",
        "tolerations": [
            {"key": "gpu", "operator": "Exists"},
            {"key": "tier", "operator": "Equal", "value": "gold", "effect": "NoExecute"},
        ],
    }


@pytest.mark.parametrize("before", [(), ("--",)])
def test_exec_accepts_a_command_with_and_without_dashes_before_it(
    hivemind: Hivemind, monkeypatch: pytest.MonkeyPatch, before: tuple[str, ...]
) -> None:
    ran: list[tuple[str, ...]] = []

    def run(session: Session, container_id: str, command: tuple[str, ...], **how: bool) -> int:
        ran.append((container_id, *command))
        return 0

    monkeypatch.setattr("hivemind.cli.commands.containers.exec_terminal.run", run)
    done = hivemind("container", "exec", "web.1", *before, "ls", "--", "-l")
    assert (done.exit_code, ran) == (0, [("web.1", "ls", "--", "-l")])


@pytest.mark.parametrize(
    ("flags", "digest"),
    [(("--env", "A=1"), DIGEST), (("--image", "web:1"), None), (("--no-resolve-image",), DIGEST)],
)
def test_an_update_resolves_the_image_again_only_if_it_is_given(
    hivemind: Hivemind, api: Api, flags: tuple[str, ...], digest: str | None
) -> None:
    assert hivemind("app", "update", "web", "--detach", *flags).exit_code == 0
    body = json.loads(api.requests[-1].content)
    assert (body["image"], body.get("image_digest")) == ("web:1", digest)
    assert body.get("resolve_image") is (False if "--no-resolve-image" in flags else None)


@pytest.mark.parametrize(
    ("flags", "changed"),
    [
        (["--timeout", "1h"], {"timeout": "1h"}),
        (["--env", "B=3"], {"env": {"A": "1", "B": "3"}}),
        (["--image", "report:2"], {"image": "report:2", "image_digest": None}),
        (["--unset", "env.A", "--unset", "volumes", "--unset", "timeout"], {"env": {"B": "2"}, "volumes": None}),
        (["--unset", "env", "--env", "C=4"], {"env": {"C": "4"}}),
        (["--", "now"], {"args": ["now"]}),
    ],
)
def test_an_update_of_a_job_changes_only_the_given_fields(
    hivemind: Hivemind, api: Api, flags: list[str], changed: dict[str, Any]
) -> None:
    """The schedule, the volumes and the environment used to be lost."""
    result = hivemind("job", "update", "--name", "report", *flags)
    assert result.exit_code == 0, result.output
    expected = {name: value for name, value in {**JOB, **changed}.items() if value is not None}
    assert json.loads(api.requests[-1].content) == expected


def test_a_file_replaces_the_whole_job(hivemind: Hivemind, api: Api, tmp_path: Path) -> None:
    file = tmp_path / "job.yaml"
    file.write_text("{name: report, image: 'report:3'}")
    assert hivemind("job", "update", "-f", str(file), "--timeout", "1h").exit_code == 0
    assert json.loads(api.requests[-1].content) == {"name": "report", "image": "report:3", "timeout": "1h"}
    result = hivemind("job", "update", "-f", str(file), "--unset", "env")
    assert (result.exit_code, "not both" in result.output) == (ExitCode.USAGE, True)


def test_an_unknown_field_cannot_be_unset(hivemind: Hivemind, api: Api) -> None:
    for command in (["job", "update", "--name", "report"], ["app", "update", "web", "--detach"]):
        api.requests.clear()
        result = hivemind(*command, "--unset", "colour")
        assert (result.exit_code, "expected a field of the spec (" in result.output) == (ExitCode.USAGE, True), (
            result.output
        )
        assert not [request for request in api.requests if request.method != "GET"]
    assert hivemind("app", "update", "web", "--detach", "--unset", "image_digest").exit_code == 0
    assert json.loads(api.requests[-1].content) == {"name": "web", "image": "web:1", "replicas": 2}


def test_api_sends_query_parameters(hivemind: Hivemind, api: Api) -> None:
    assert hivemind("api", "GET", "/volumes?offset=1", "-q", "limit=2").exit_code == 0
    assert api.requests[-1].url.query == b"offset=1&limit=2"
    assert hivemind("api", "GET", "/volumes", "-q", "offset=1", "-q", "offset=2").exit_code == ExitCode.USAGE


def test_warnings_go_to_standard_error_only_for_tables(hivemind: Hivemind) -> None:
    result = hivemind("app", "update", "web", "--detach")
    assert (result.stderr, "not pinned" in result.stdout) == ("warning: it is not pinned\n", False)
    result = hivemind("app", "update", "web", "--detach", "-o", "json")
    assert (result.stderr, json.loads(result.stdout)["warnings"]) == ("", ["it is not pinned"])


def test_the_history_shows_short_digests(hivemind: Hivemind) -> None:
    assert " 0123456789ab " in hivemind("app", "history", "web").stdout
    assert json.loads(hivemind("app", "history", "web", "-o", "json").stdout)[0]["image_digest"] == DIGEST
