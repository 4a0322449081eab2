"""Tests the CLI commands that silence alerts and send test messages to receivers."""

from typing import Any

from consensus import commands as c
from consensus.model.alert import Alert, AlertKind, Severity
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


async def test_a_silence_can_be_extended(world: Any, hivemind: Hivemind) -> None:
    alert = Alert(
        id="app-failing.web-IN-shop",
        severity=Severity.CRITICAL,
        resource="app/shop/web",
        message="crashes",
        created_at_s=1.0,
        kind=AlertKind.APP_FAILING,
        subject="shop/web",
    )
    await world.propose(c.RaiseAlert(alert))
    ends = []
    for duration in ("1h", "1d"):
        done = await hivemind("alert", "silence", alert.id, "--for", duration, "--reason", "known")
        assert done.exit_code == 0, done.output
        (silence,) = world.fsm.state.silences.values()
        assert silence.hides(alert, 1.0)
        assert (silence.kind, silence.subject, silence.reason) == (AlertKind.APP_FAILING, "shop/web", "known")
        ends.append(silence.until)
    assert ends == sorted(set(ends))
    assert (await hivemind("alert", "silence", alert.id, "--for", "soon")).exit_code == 2


async def test_a_receiver_that_refuses_a_test_is_an_error(world: Any, hivemind: Hivemind, tmp_path: Any) -> None:
    file = tmp_path / "ops.yaml"
    file.write_text("name: ops\nwebhook: {url: https://ops.example/in}\n")
    assert (await hivemind("alert-receiver", "create", "-f", str(file))).exit_code == 0
    assert (await hivemind("alert", "test", "ops")).exit_code == 0
    world.exports.problem = "https://ops.example/in answers 500"
    refused = await hivemind("alert", "test", "ops")
    assert (refused.exit_code, "answers 500" in refused.output) == (1, True), refused.output
