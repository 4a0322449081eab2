"""Tests that every API operation has a CLI command or a recorded reason to have none."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from api.catalog import all_routes
from api.resources.route import Route
from api.routes.exec import SOCKETS
from hivemind.cli.main import cli

SOURCES = (
    "".join(
        path.read_text()
        for folder in ("hivemind/cli", "hivemind/client/_async")
        for path in sorted(Path(folder).rglob("*.py"))
    )
    + Path("hivemind/client/exec.py").read_text()
)
WITHOUT_COMMAND = {
    "GET /openapi.json": "for programs that make clients; `hivemind api GET /openapi.json`",
    "GET /docs": "for browsers",
    "GET /volumes/{volume_name}/file": "for the dashboard; `hivemind cp` copies files",
    "PUT /volumes/{volume_name}/file": "likewise",
    "GET /metrics": "for Prometheus; `hivemind api GET /metrics`",
    "GET /metrics/targets": "for Prometheus; `hivemind api GET /metrics/targets`",
    "GET /containers/{container_id}/metrics": "for Prometheus",
    "POST /graphql": "for programs; `hivemind api POST /graphql`",
    "POST /batch": "for programs; `hivemind api POST /batch`",
    "POST /cicd/webhooks/{hook_id}": "for git servers",
}
BUILT_PATHS = {
    "{_run_path(job, run_id)}": "/jobs/{name}/runs/{run_id}",
}
"""Paths that the client builds with a function."""


def is_requested(path: str) -> bool:
    """Whether a command requests `path`. The names of its variables may differ."""
    wanted = re.compile(re.sub(r"\\\{\w+\\\}", r"\\{[^}]+\\}", re.escape(path)) + r"""["'?]""")
    text = SOURCES
    for call, built in BUILT_PATHS.items():
        text = text.replace(call, built)
    return bool(wanted.search(text))


@pytest.mark.parametrize("route", all_routes(), ids=lambda route: route.name)
def test_each_operation_has_a_command_or_a_reason(route: Route) -> None:
    assert is_requested(route.path) or WITHOUT_COMMAND.get(route.name)


def test_each_container_stream_endpoint_has_a_command() -> None:
    for socket in SOCKETS:
        assert is_requested(socket.path), socket.path


def list_flags(command: click.Command, path: str = "hivemind") -> Iterator[tuple[str, str]]:
    yield from ((path, flag) for each in command.params for flag in each.opts)
    if isinstance(command, click.Group):
        for name, each in command.commands.items():
            yield from list_flags(each, f"{path} {name}")


def test_no_command_has_a_flag_twice() -> None:
    """Only one of them would reach the command."""
    assert not [flag for flag, times in Counter(list_flags(cli)).items() if times > 1]
