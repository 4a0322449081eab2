"""Tests that the body of a GET response can be edited and sent to PUT, which ignores read-only fields."""

from typing import Any

import pytest

RESOURCES = {
    "/security/network-policies": {"name": "web-to-db", "selector": {"labels": {"app": "web"}}},
    "/roles": {"name": "deployer", "permissions": [{"verb": "create", "resource": "apps"}]},
    "/groups": {"name": "team", "roles": ["viewer"]},
}


@pytest.mark.parametrize("path", RESOURCES)
async def test_put_accepts_the_body_of_a_get(admin: Any, path: str) -> None:
    body = RESOURCES[path]
    assert (await admin.send("POST", path, body))[0] == 201
    before = await admin.get(f"{path}/{body['name']}")
    status, answer = await admin.send("PUT", f"{path}/{body['name']}", before)
    assert status == 200, answer
    assert await admin.get(f"{path}/{body['name']}") == before


async def test_unknown_fields_are_still_refused(admin: Any) -> None:
    await admin.send("POST", "/groups", RESOURCES["/groups"])
    status, error = await admin.send("PUT", "/groups/team", {"roles": [], "members": [], "created_at": "", "owner": 1})
    assert (status, error["message"].partition(":")[0]) == (400, "owner")
