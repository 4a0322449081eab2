"""Tests that each API key has its own rate limit."""

from api.auth.rate_limits import CLIENT_BUDGETS_PER_ADDRESS, KEY_BUDGETS_PER_USER
from hivemind.client.plain import PlainClient
from tests.api.conftest import World

LIMIT = 14


async def make_keys(count: int):
    world = World(requests_per_user_per_hour=LIMIT, requests_per_ip_per_minute=None)
    await world.found()
    client, owner = world.app.test_client(), await world.login()
    keys = []
    for number in range(count):
        answer = await client.post("/api/auth/api-keys", json={"name": f"k{number}", "role": "viewer"}, headers=owner)
        keys.append({"Authorization": f"Bearer {(await answer.get_json())['data']['key']}"})
    return client, owner, keys


async def count_accepted(client, headers: dict[str, str], requests: int) -> int:
    statuses = [(await client.get("/api/apps", headers=headers)).status_code for _ in range(requests)]
    assert set(statuses) <= {200, 429}
    return statuses.count(200)


async def test_a_rate_limited_key_does_not_lock_out_its_owner_or_other_keys() -> None:
    client, owner, (ci, other) = await make_keys(2)
    assert await count_accepted(client, ci, LIMIT * (KEY_BUDGETS_PER_USER + 1)) == LIMIT
    assert await count_accepted(client, owner, LIMIT) == LIMIT
    assert await count_accepted(client, other, LIMIT + 1) == LIMIT


async def test_additional_keys_do_not_give_an_unlimited_budget() -> None:
    client, owner, keys = await make_keys(KEY_BUDGETS_PER_USER + 2)
    assert sum([await count_accepted(client, key, LIMIT) for key in keys]) == LIMIT * KEY_BUDGETS_PER_USER
    assert await count_accepted(client, owner, 1) == 1


async def test_operations_of_a_batch_count_for_its_key() -> None:
    client, owner, (key,) = await make_keys(1)
    operations = [{"method": "GET", "path": "/apps"}] * (LIMIT - 1)
    assert (await client.post("/api/batch", json={"operations": operations}, headers=key)).status_code == 200
    assert await count_accepted(client, key, 2) == 1
    assert await count_accepted(client, owner, 2) == 2


async def test_reads_do_not_consume_the_write_budget() -> None:
    world = World(requests_per_user_per_hour=LIMIT, requests_per_ip_per_minute=3 * LIMIT)
    await world.found()
    client, owner = world.app.test_client(), await world.login()
    assert await count_accepted(client, owner, LIMIT + 1) == LIMIT
    message = (await (await client.get("/api/apps", headers=owner)).get_json())["error"]["message"]
    assert f"has {LIMIT} reads an hour; the node's setting rate_limit" in message
    of_command_line = {**PlainClient("http://127.0.0.1")._headers(), **owner}
    assert await count_accepted(client, of_command_line, 3 * LIMIT) == 3 * LIMIT
    assert (await client.post("/api/deploy", json={"name": "web", "image": "a"}, headers=owner)).status_code == 201


async def test_bundled_clients_have_a_larger_budget_only_once_authenticated() -> None:
    world = World(requests_per_ip_per_minute=2)
    await world.found()
    client, owner = world.app.test_client(), await world.login()
    agent, budget = PlainClient("http://127.0.0.1")._headers(), 2 * CLIENT_BUDGETS_PER_ADDRESS
    assert await count_accepted(client, {**agent, **owner}, budget + 2) == budget
    assert [(await client.get("/api/apps", headers=agent)).status_code for _ in range(3)] == [401, 401, 429]
