import pytest

from tests.api.conftest import World
from tests.api.permissions.team import Team


@pytest.fixture
async def team(world: World) -> Team:
    return await Team().start(world)
