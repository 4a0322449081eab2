"""Tests that every route has a successful sample request, on which the client tests rely."""

import pytest

from api.catalog import all_routes
from tests.api.valid_requests import prepare_request

ROUTES = [route for route in all_routes() if route.media_type != "text/event-stream"]


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
async def test_the_sample_request_of_each_route_succeeds(route):
    async with prepare_request(route) as request:
        response = await request.send()
    assert response.status_code < 300, f"add a case to tests/api/valid_requests.py: {await response.get_data()}"
    if route.listing is not None:
        assert (await response.get_json())["data"][route.listing.key], "add an object to tests/api/populated_world.py"
