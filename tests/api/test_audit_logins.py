"""Tests that the audit log identifies the login or API key of each action."""

import base64

import pytest

from consensus.log.feature_levels import LEVEL
from tests.api.conftest import Client, World


@pytest.mark.parametrize("level", [3, LEVEL])
async def test_audit_records_of_commands_and_refusals_identify_the_login(level: int) -> None:
    world = World()
    await world.found(feature_level=level)
    basic = {"Authorization": "Basic " + base64.b64encode(b"olga:olga-password").decode()}
    for number, headers in enumerate([await world.login("olga"), await world.login("olga"), basic]):
        client = Client(world, headers)
        assert (await client.send("POST", "/auth/api-keys", {"name": f"key-{number}"}))[0] == 201
        assert (await client.send("GET", "/users"))[0] == 403
    await world.app.journal.flush()
    sessions: dict[tuple[str, str], list[str]] = {}
    for record in (await Client(world, await world.login()).get("/audit?user=olga"))["records"]:
        sessions.setdefault((record["login"], record["session_id"]), []).append(record["action"])
    if level == 3:
        assert list(sessions) == [("", "")]
        return
    requests = ["GET /users", "POST /auth/api-keys"]
    assert sorted((login, bool(session), sorted(actions)) for (login, session), actions in sessions.items()) == [
        ("basic", False, requests),
        *[("password", True, [*requests, "POST /auth/login"])] * 2,
    ]
