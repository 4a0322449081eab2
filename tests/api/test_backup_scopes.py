"""Tests that a namespace-scoped user sees and changes only the backups of those namespaces."""

import pytest

from api.resources.route import Route
from tests.api.test_scopes import OF_BACKUPS, OURS, scoped
from tests.api.valid_requests import prepare_request


@pytest.mark.slow
@pytest.mark.parametrize("route", OF_BACKUPS, ids=lambda route: route.name)
async def test_a_scoped_user_accesses_only_the_backups_of_its_namespaces(route: Route) -> None:
    async with prepare_request(route) as request:
        stranger = await scoped(request.world, OURS)
        member = await scoped(request.world, ("*", "*", "namespace/shop"), name="sam")
        before = request.world.fsm.state.stack_backups
        response = await request.send(**stranger.headers)
        assert response.status_code == (200 if route.listing else 404 if "{" in route.path else 403)
        assert not route.listing or b"shop" not in await response.get_data()
        assert request.world.fsm.state.stack_backups == before
        response = await request.send(**member.headers)
        assert (response.status_code, b"shop" in await response.get_data()) == (route.status, True)
