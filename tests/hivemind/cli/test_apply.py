"""Tests which files ``hivemind apply`` reads."""

import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli


def test_a_directory_for_kustomize_is_refused_with_the_command_that_works(tmp_path: Path) -> None:
    (tmp_path / "kustomization.yaml").write_text("resources: [web.yaml]")
    (tmp_path / "web.yaml").write_text("{kind: Deployment, metadata: {name: web}}")
    result = CliRunner().invoke(cli, ["apply", "-f", str(tmp_path), "--server", "http://127.0.0.1:1"])
    assert result.exit_code == 2
    assert f"`kubectl kustomize {tmp_path} | hivemind apply -f -`" in " ".join(result.output.split())


def test_files_meant_for_other_commands_get_a_hint(tmp_path: Path) -> None:
    for text, command in (("{name: web, image: nginx}", "deploy"), ("services: {a: {image: x}}", "stack deploy")):
        file = tmp_path / "file.yaml"
        file.write_text(text)
        result = CliRunner().invoke(cli, ["apply", "-f", str(file), "--server", "http://127.0.0.1:1"])
        assert (result.exit_code, f"`hivemind {command} -f {file}`" in result.output) == (2, True), result.output


@pytest.mark.slow
def test_manifests_are_applied_from_a_url(tmp_path: Path) -> None:
    (tmp_path / "list.yaml").write_text("[1]")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        base = f"http://127.0.0.1:{server.server_port}"
        for name, message in (("list", "list.yaml, document 1: expected a mapping"), ("none", "404")):
            result = CliRunner().invoke(cli, ["apply", "-f", f"{base}/{name}.yaml", "--server", "http://127.0.0.1:1"])
            assert (result.exit_code, message in " ".join(result.output.split())) == (2, True), result.output
        server.shutdown()
