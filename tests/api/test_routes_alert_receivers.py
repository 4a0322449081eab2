"""Tests receivers of alerts and silences, over the API."""

from typing import Any

import pytest

HOOK = {"name": "ops", "webhook": {"url": "https://ops.example/in"}}
MAIL = {"to": ["ops@example.com"], "from": "hivemind@example.com", "server": "mail.example:587"}


async def test_a_receiver_is_created_tested_and_deleted(world: Any, admin: Any) -> None:
    assert (await admin.send("POST", "/alert-receivers", HOOK))[0] == 201
    (found,) = (await admin.get("/alert-receivers"))["alert_receivers"]
    assert found["webhook"] == HOOK["webhook"]
    assert (await admin.send("PUT", "/alert-receivers/ops", {"email": MAIL}))[0] == 200
    assert (await admin.get("/alert-receivers/ops"))["email"] == MAIL
    test = "/alert-receivers/ops/test"
    assert await admin.send("POST", test) == (200, {"taken": True, "message": "The receiver accepted a test message"})
    world.exports.problem = "mail.example:587: 535 wrong password"
    assert await admin.send("POST", test) == (200, {"taken": False, "message": world.exports.problem})
    assert (await admin.send("DELETE", "/alert-receivers/ops"))[0] == 200
    assert (await admin.send("POST", test))[0] == 404


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            {"name": "a"},
            "expected exactly one of webhook, slack, email, alertmanager, discord, telegram, ntfy, heartbeat, got none",
        ),
        ({**HOOK, "email": MAIL}, "got webhook and email"),
        ({"name": "a", "webhook": {}}, "webhook: expected url or secret"),
        ({"name": "a", "webhook": {"url": "https://ann:secret@ops.example"}}, "webhook.url: expected a URL without"),
        ({"name": "a", "alertmanager": {"url": ""}}, "alertmanager.url: expected a URL"),
        ({"name": "a", "slack": {"secret": "none"}}, "there is no secret 'none'"),
        ({"name": "a", "email": {**MAIL, "to": ["ops"]}}, "email.to[0]: expected an address"),
        ({"name": "a", "email": {**MAIL, "server": "mail:99999"}}, "email.server: expected HOST or HOST:PORT"),
        ({**HOOK, "min_severity": "bad"}, "min_severity: expected one of critical, warning, info"),
    ],
)
async def test_invalid_receivers_are_refused(admin: Any, body: dict[str, Any], expected: str) -> None:
    status, error = await admin.send("POST", "/alert-receivers", body)
    assert status == 400
    assert expected in error["message"]
    assert (await admin.get("/alert-receivers"))["alert_receivers"] == []


async def test_silences_expire(admin: Any) -> None:
    silence = {"name": "work", "kind": "node-lost", "subject": "node-1", "until": "2020-01-01"}
    assert (await admin.send("POST", "/silences", silence))[0] == 201
    assert (await admin.send("POST", "/silences", {**silence, "until": "2999-01-01T00:00:00Z"}))[0] == 201
    assert (await admin.send("POST", "/silences", {**silence, "until": "2999-01-01T00:00:00Z"}))[0] == 409
    for wrong, expected in (
        ({"until": "soon"}, "until: expected a day"),
        ({"kind": None, "subject": ""}, "expected kind"),
    ):
        status, error = await admin.send("POST", "/silences", {**silence, "name": "other", **wrong})
        assert (status, expected in error["message"]) == (400, True), error


async def test_secrets_of_receivers_and_exports_cannot_be_deleted(admin: Any) -> None:
    await admin.send("POST", "/security/secrets/create", {"name": "login", "value": "ann:secret"})
    assert (await admin.send("POST", "/alert-receivers", {"name": "dev", "slack": {"secret": "login"}}))[0] == 201
    export = {"endpoint": "http://logs.example", "secret": "default/login"}
    assert (await admin.send("POST", "/observability/logging/configure", export))[0] == 200
    users = ["alert receiver dev", "the export of logs"]
    assert (await admin.get("/security/secrets/login"))["used_by"] == users
    status, error = await admin.send("DELETE", "/security/secrets/login")
    assert (status, error["message"]) == (409, f"secret 'login' is used by {', '.join(users)}")
    await admin.send("DELETE", "/alert-receivers/dev")
    await admin.send("DELETE", "/observability/logging")
    assert (await admin.send("DELETE", "/security/secrets/login"))[0] == 200
