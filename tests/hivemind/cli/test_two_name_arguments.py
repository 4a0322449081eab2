"""Tests that `-n` applies to an unqualified name even if another argument includes its own namespace."""

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import click
import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.client import Client, plain

ACROSS_NAMESPACES = {
    "volume backup-schedule restore": "{schedule} --volume copy/data --yes",
    "database restore": "copy/db --schedule {schedule} --to 2020-01-01T00:00:00Z --dry-run",
}
WITHIN_ONE_NAMESPACE = {
    "app deploy", "app plan", "app update", "deploy", "run", "job create", "job update", "pipeline create",
    "pipeline update", "stack previews enable", "stack logs", "volume backup-schedule create",
    "volume backup-schedule update", "volume clone", "volume kept restore", "volume rollback", "volume snapshot",
    "stack run", "stack compose-run", "backup init", "backup set", "env set", "env unset", "env import",
    "database add", "set", "backup restore",
}  # fmt: skip
"""Their other names can only be in the namespace of their object, or their `--schedule` is a time."""
_NAMES = {"app", "job", "service", "volume", "schedule", "pipeline", "new_name", "snapshot_name"}


def list_commands(command: click.Command, path: str = "") -> Iterator[str]:
    """Yield the commands that take the name of an object besides their first argument."""
    if isinstance(command, click.Group):
        for name, inner in command.commands.items():
            yield from list_commands(inner, f"{path} {name}".strip())
    elif first := next((each for each in command.params if isinstance(each, click.Argument)), None):
        others = {each.opts[0].lstrip("-") for each in command.params if each is not first}
        if others & _NAMES:
            yield path


def test_every_command_with_two_name_arguments_is_classified() -> None:
    # The first argument of `domain add` and `domain rm` has no namespace.
    assert set(list_commands(cli)) == {*ACROSS_NAMESPACES, *WITHIN_ONE_NAMESPACE, "domain add", "domain rm"}


@pytest.mark.parametrize("command", ACROSS_NAMESPACES)
@pytest.mark.parametrize(
    ("schedule", "flag", "variable", "meant"),
    [
        ("nightly", "-n blog", None, "blog/nightly"),
        ("nightly", "", "blog", "blog/nightly"),
        ("other/nightly", "-n blog", None, "other/nightly"),
        ("nightly", "", None, "copy/nightly"),
    ],
)
def test_each_request_targets_the_schedule_in_the_intended_namespace(
    monkeypatch: pytest.MonkeyPatch, command: str, schedule: str, flag: str, variable: str | None, meant: str
) -> None:
    named = set()

    async def send(
        client: object, server: str, method: str, url: str, content: bytes | None, *_: Any
    ) -> plain._HttpResponse:
        fields = dict(parse_qsl(urlsplit(url).query)) | json.loads(content or "{}")
        assert fields["namespace"] == "copy"
        if name := fields.get("schedule"):
            named.add(name if "/" in name else f"copy/{name}")
        data = {"name": "db", "namespace": "copy", "volume": "data", "message": "Done", "loses_data": False}
        return plain._HttpResponse(200, {}, json.dumps({"success": True, "data": data}).encode())

    monkeypatch.setattr(plain.PlainClient, "_send", send)
    monkeypatch.setattr(Client, "_send", send)
    words = f"--server http://127.0.0.1:9 {command} {ACROSS_NAMESPACES[command].format(schedule=schedule)} {flag}"
    result = CliRunner().invoke(cli, words.split(), env={"HIVEMIND_NAMESPACE": variable})
    assert (result.exit_code, named) == (0, {meant}), result.output
