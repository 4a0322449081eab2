"""Tests that every write route returns its first response to a retry, and does nothing the second time."""

import dataclasses
import re
from pathlib import Path
from typing import Any

import pytest

import hivemind
from api.app import create_app
from api.catalog import all_routes
from api.dispatch import idempotency
from api.resources.route import Route
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from tests.api.conftest import Client
from tests.api.valid_requests import prepare_request

KEY = {"Idempotency-Key": "retried"}
KEYED = [route for route in all_routes() if classify_effects(route) is not RouteSideEffects.UNTRACKED]
ENDING_THE_LOGIN = {"POST /auth/logout", "POST /auth/totp/disable"}
pytestmark = pytest.mark.slow


@pytest.mark.parametrize("route", KEYED, ids=lambda route: route.name)
async def test_a_retry_gets_the_first_response(route: Route[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    async with prepare_request(route) as request:
        world, first = request.world, await request.send(**KEY)
        assert first.status_code < 300, await first.get_json()
        monkeypatch.setattr(idempotency, "RESPONSE_WAIT_S", 0.0)
        world.clock.now_s += 5
        own = world.app

        async def retry(where: str) -> None:
            index, again = world.fsm.index, await request.send(**KEY)
            assert world.fsm.index == index, where
            if route.name in ENDING_THE_LOGIN:
                assert again.status_code == 401, where
                return
            assert (again.status_code, await again.get_json()) == (first.status_code, await first.get_json()), where
            assert again.headers[idempotency.REPLAYED] == "true", where

        await retry("at the same node")
        world.app = create_app(world.deps)
        await retry("at another node, after the first has died")
        await own.responses.flush()
        world.app = create_app(world.deps)
        await retry("at another node, from the stored response")
        if route.upload:
            assert (await dataclasses.replace(request, body=b"other").send(**KEY)).status_code == 409


async def test_the_openapi_document_and_the_manual_agree(admin: Client) -> None:
    _, document, _ = await admin.request("GET", "/openapi.json")
    without = {
        f"{method.upper()} {path}"
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
        if method != "get"
        and all(
            each["name"] != "Idempotency-Key" or each["description"] == "ignored" for each in operation["parameters"]
        )
    }
    page = (Path(hivemind.__file__).parent / "docs/reference/idempotency.md").read_text()
    assert set(re.findall(r"`(POST /\S+)`", page)) == without
