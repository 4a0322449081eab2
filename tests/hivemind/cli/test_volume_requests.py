"""Tests that commands that copy volume data wait for completion."""

import json
from collections.abc import Mapping

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.client import plain


@pytest.mark.parametrize(
    "command",
    [
        "volume clone data copy",
        "volume snapshot data monday",
        "volume rollback data monday",
        "volume move data n2",
        "volume backup-schedule restore nightly",
    ],
)
def test_a_volume_copy_request_has_no_short_timeout(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    limits_s: list[float] = []

    async def send(
        client: object,
        server: str,
        method: str,
        url: str,
        content: bytes | None,
        headers: Mapping[str, str],
        timeout_s: float,
    ) -> plain._HttpResponse:
        if method == "POST":
            limits_s.append(timeout_s)
        data = {"name": "data", "volume": "data", "namespace": "default", "loses_data": False}
        return plain._HttpResponse(200, {}, json.dumps({"success": True, "data": data}).encode())

    monkeypatch.setattr(plain.PlainClient, "_send", send)
    done = CliRunner().invoke(cli, ["--server", "http://127.0.0.1:9", *command.split()])
    assert done.exit_code == 0, done.output
    assert min(limits_s) > 86400
