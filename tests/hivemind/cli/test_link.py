"""Tests that the CLI pins the cluster CA at the first login and enforces the pin afterwards."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.tls_servers import Server, make_ca, server_context, serving

CA, OTHER = make_ca(), make_ca()
STATUS = ("cluster", "status")


@pytest.fixture
def hivemind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    for name in ("SERVER", "TOKEN", "USERNAME", "PASSWORD", "CA_FINGERPRINT"):
        monkeypatch.delenv(f"HIVEMIND_{name}", raising=False)

    def run(*arguments: str, typed: str | None = None, **env: str) -> Any:
        return CliRunner().invoke(cli, arguments, input=typed, env={"HOME": str(tmp_path), **env})

    return run


@pytest.fixture
def remote_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    """The servers count as other machines."""
    monkeypatch.setattr("hivemind.cli.connection.connection_target._is_loopback", lambda server: False)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Server]:
    with serving(server_context(tmp_path, CA)) as server:
        yield server


def make_login_args(url: str, *more: str) -> tuple[str, ...]:
    return ("login", "--server", url, "--password", "x", *more)


def test_a_login_with_http_pins_and_uses_tls(hivemind: Any, node: Server, remote_servers: None) -> None:
    done = hivemind(*make_login_args(node.url))
    assert (CA.fingerprint in done.stderr, node.secure_url in done.stdout) == (True, True)
    assert hivemind(*make_login_args(node.url)).stderr == ""
    assert hivemind(*STATUS).stderr == ""
    assert hivemind(*STATUS, HIVEMIND_TOKEN="another").exit_code == 0
    assert node.requests == ["https"] * 4


@pytest.mark.parametrize("becomes", ["plain", "another cluster"])
def test_no_request_is_sent_to_a_pinned_server_whose_certificate_changed(
    hivemind: Any, node: Server, remote_servers: None, tmp_path: Path, becomes: str
) -> None:
    hivemind(*make_login_args(node.url))
    node.tls = None if becomes == "plain" else server_context(tmp_path, OTHER)
    for env in ({}, {"HIVEMIND_TOKEN": "another"}, {"HIVEMIND_USERNAME": "a", "HIVEMIND_PASSWORD": "b"}):
        for command in (STATUS, make_login_args(node.url), ("logout",)):
            done = hivemind(*command, **env)
            assert (done.exit_code, "login --ca-fingerprint" in done.stderr) == (ExitCode.CONNECTION, True), done.output
    assert node.requests == ["https"]


def test_a_fingerprint_replaces_the_pin(hivemind: Any, node: Server, remote_servers: None, tmp_path: Path) -> None:
    hivemind(*make_login_args(node.url))
    node.tls = server_context(tmp_path, OTHER)
    assert hivemind(*make_login_args(node.url, "--ca-fingerprint", "abc")).exit_code == ExitCode.USAGE
    assert hivemind(*make_login_args(node.url, "--ca-fingerprint", CA.fingerprint)).exit_code == ExitCode.CONNECTION
    assert hivemind(*make_login_args(node.url, "--ca-fingerprint", OTHER.fingerprint)).exit_code == 0
    assert hivemind(*STATUS).exit_code == 0


def test_the_token_of_a_pinned_cluster_is_never_sent_in_plain_text(hivemind: Any, node: Server) -> None:
    hivemind(*make_login_args(node.url))
    with serving(None) as plain:
        assert hivemind(*STATUS, "--server", plain.url).exit_code == ExitCode.CONNECTION
        assert hivemind(*STATUS, "--server", f"{plain.url},{node.url}").exit_code == 0
        assert plain.requests == []


@pytest.mark.slow
def test_an_unknown_https_server_needs_confirmation_or_a_fingerprint(
    hivemind: Any, node: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    done = hivemind(*make_login_args(node.secure_url))
    assert (done.exit_code, CA.fingerprint in done.stderr) == (ExitCode.CONNECTION, True)
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda self: True, raising=False)
    assert hivemind(*make_login_args(node.secure_url), typed="n\n").exit_code == 1
    assert node.requests == []
    assert hivemind(*make_login_args(node.secure_url), typed="y\n").exit_code == 0
    assert hivemind(*STATUS).exit_code == 0


def test_login_to_a_node_without_tls_works_with_a_warning(hivemind: Any, remote_servers: None) -> None:
    with serving(None) as plain:
        for command in (make_login_args(plain.url), STATUS):
            done = hivemind(*command)
            assert (done.exit_code, done.stderr.count("clear text")) == (0, 1)
        assert plain.requests == ["http", "http"]


def test_a_login_saved_by_an_older_version_is_pinned_once_the_node_supports_tls(
    hivemind: Any, node: Server, remote_servers: None, tmp_path: Path
) -> None:
    (tmp_path / ".hivemind").mkdir()
    (tmp_path / ".hivemind/token").write_text("old\n")
    saved = {"current": "a", "contexts": {"a": {"server": node.url, "token": "old"}}}
    (tmp_path / ".hivemind/contexts.json").write_text(json.dumps(saved))
    assert CA.fingerprint in hivemind(*STATUS).stderr
    node.tls = None
    assert hivemind(*STATUS).exit_code == ExitCode.CONNECTION
    assert node.requests == ["https"]


def test_a_script_without_the_ca_is_told_how_to_specify_it(hivemind: Any, node: Server, remote_servers: None) -> None:
    done = hivemind(*STATUS, HIVEMIND_SERVER=node.url.replace("http:", "https:"), HIVEMIND_TOKEN="key")
    assert (done.exit_code, node.requests) == (ExitCode.CONNECTION, [])
    assert "set HIVEMIND_CA_FINGERPRINT to" in done.stderr


def test_scripts_without_a_login_use_tls(hivemind: Any, node: Server, remote_servers: None, tmp_path: Path) -> None:
    script = {"HIVEMIND_SERVER": node.url, "HIVEMIND_TOKEN": "key"}
    assert hivemind(*STATUS, **script).stderr == ""
    assert hivemind(*STATUS, **script, HIVEMIND_CA_FINGERPRINT=CA.fingerprint).exit_code == 0
    assert hivemind(*STATUS, **script, HIVEMIND_CA_FINGERPRINT=OTHER.fingerprint).exit_code == ExitCode.CONNECTION
    assert node.requests == ["https", "https"]
    assert not (tmp_path / ".hivemind").exists()


def test_a_new_cluster_on_loopback_replaces_the_pin(hivemind: Any, node: Server, tmp_path: Path) -> None:
    hivemind(*make_login_args(node.url))
    node.tls = server_context(tmp_path, OTHER)
    assert hivemind(*make_login_args(node.secure_url)).exit_code == ExitCode.CONNECTION
    assert OTHER.fingerprint in hivemind(*make_login_args(node.url)).stderr
    assert hivemind(*STATUS).exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [True, False])
def test_wait_follows_a_restored_cluster_only_on_loopback(
    hivemind: Any, node: Server, tmp_path: Path, request: pytest.FixtureRequest, is_local: bool
) -> None:
    if not is_local:
        request.getfixturevalue("remote_servers")
    hivemind(*make_login_args(node.url))
    node.tls = server_context(tmp_path, OTHER)
    assert hivemind("wait", "--timeout", "60" if is_local else "1").exit_code == (0 if is_local else ExitCode.GENERAL)
    assert (node.requests[1:], node.tokens_in_clear) == (["http"] if is_local else [], 0)
