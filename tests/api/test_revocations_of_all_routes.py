"""Tests that every request that revokes access reports the nodes that have not confirmed it."""

import re
from typing import Any

import pytest
import trio

from api.catalog import all_routes
from api.interfaces.applied_index import CONFIRM_APPLIED
from api.resources.route import Route
from consensus.store.state import State
from runtime.container_access import NodeUnreachable
from tests.api.conftest import Client
from tests.api.valid_requests import prepare_request

ACCESS_TABLES = ("users", "api_keys", "roles", "groups", "tenants", "second_factors", "login_providers", "join_tokens")
NOT_REVOKING = {"POST /auth/sso/finish"}
"""A login copies the user's groups from the provider. Whoever changed them there does not get its response."""


def has_changed_access(before: State, after: State) -> bool:
    """Whether credentials or permissions were changed or deleted, as opposed to only added."""
    keys = [(state.cluster.token_key_sealed, state.cluster.join_secret_hash) for state in (before, after)]
    return (
        keys[0] != keys[1]
        or before.revoked_tokens != after.revoked_tokens
        or any(
            getattr(after, table).get(key) != row
            for table in ACCESS_TABLES
            for key, row in getattr(before, table).items()
        )
    )


async def refuse(node_id: str, index: int) -> bool:
    raise NodeUnreachable(f"node {node_id} does not respond")


@pytest.mark.slow
@pytest.mark.parametrize("route", [route for route in all_routes() if not route.reads], ids=lambda route: route.name)
async def test_a_change_of_access_names_the_unreachable_node(route: Route[Any]) -> None:
    async with prepare_request(route) as request:
        world = request.world
        await world.add_node("node-9")
        world.nodes.handlers[CONFIRM_APPLIED] = refuse
        before = world.fsm.state
        text = await (await request.send()).get_data(as_text=True)
        if has_changed_access(before, world.fsm.state) and route.name not in NOT_REVOKING:
            assert re.search("not confirmed this change: [^.]*node-9", text), text


@pytest.mark.parametrize("is_atomic", [False, True])
async def test_a_batch_waits_once_and_names_unresponsive_and_lagging_nodes(
    world: Any, admin: Client, is_atomic: bool
) -> None:
    asked = []

    async def confirm(node_id: str, index: int) -> bool:
        asked.append((node_id, index))
        if node_id == "node-2":
            await trio.sleep_forever()
        return node_id == "node-3"

    for node_id in ("node-2", "node-3", "node-4"):
        await world.add_node(node_id)
    world.nodes.handlers[CONFIRM_APPLIED] = confirm
    operations = [{"method": "DELETE", "path": f"/users/{name}"} for name in ("olga", "vera")]
    status, answer = await admin.send("POST", "/batch", {"operations": operations, "atomic": is_atomic})
    assert status == 200
    assert answer["warnings"][0].startswith("2 nodes have not confirmed this change: node-2, node-4. ")
    assert sorted(asked) == [(f"node-{number}", world.fsm.index) for number in (2, 3, 4)]


async def test_requiring_two_factor_authentication_is_a_revocation(world: Any, admin: Client) -> None:
    await world.add_node("node-2")
    world.nodes.handlers[CONFIRM_APPLIED] = refuse
    assert "node-2" in str(await admin.send("PUT", "/config/auth.require_totp", {"value": True}))
