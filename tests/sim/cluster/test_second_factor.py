"""Tests two-factor authentication across the nodes of a simulated cluster."""

import time

import httpx2
import pytest
import trio

from tests.support.authenticator_app import compute_code
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.loop import in_loop

pytestmark = pytest.mark.slow

LOGIN = {"username": "ann", "password": "plough nectar violin"}


@in_loop
async def test_a_totp_code_sent_to_all_nodes_at_once_is_accepted_by_only_one(three: SimulatedCluster) -> None:
    bob, statuses = {**LOGIN, "username": "bob"}, []

    async def log_in(number: int, code: str) -> None:
        async with three.async_client(number) as client:
            statuses.append((await client.post("/api/auth/login", json={**bob, "code": code})).status_code)

    async with three.async_client(1) as client:
        (await client.post("/api/users", json=bob)).raise_for_status()
        client.auth = httpx2.BasicAuth(**bob)
        url = (await client.post("/api/auth/totp", json={"password": bob["password"]})).json()["data"]["otpauth_url"]
        (await client.post("/api/auth/totp/confirm", json={"code": compute_code(url, time.time())})).raise_for_status()
    async with trio.open_nursery() as nursery:
        for number in (1, 2, 3):
            nursery.start_soon(log_in, number, compute_code(url, time.time() + 30))
    assert sorted(statuses) == [200, 401, 401]
