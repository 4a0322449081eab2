"""Tests that no write ignores If-Match: it checks the condition, or refuses the header."""

from typing import Any

import pytest

from api.catalog import all_routes
from api.resources.etags import ROUTES_NAMING_ROW_IN_BODY
from api.resources.route import Route
from tests.api.valid_requests import prepare_request

OUTDATED = {"If-Match": '"000000000000.0"'}


@pytest.mark.slow
@pytest.mark.parametrize("route", [route for route in all_routes() if not route.reads], ids=lambda route: route.name)
async def test_an_outdated_etag_changes_nothing(route: Route[Any]) -> None:
    async with prepare_request(route) as request:
        before = request.world.fsm.state
        response = await request.send(**OUTDATED)
        text = await response.get_data(as_text=True)
        is_conditional = route.subject is not None or route.name in ROUTES_NAMING_ROW_IN_BODY
        assert response.status_code == (412 if is_conditional else 400), text
        assert is_conditional or "If-Match" in text
        after = request.world.fsm.state
        changed = {name for name in before.__struct_fields__ if getattr(before, name) != getattr(after, name)}
        assert changed <= {"audit", "next_audit_number", "found_by"}
