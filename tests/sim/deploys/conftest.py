"""Fixtures for the simulated deploys of stacks."""

import pytest

from tests.sim.deploys.world import open_world
from tests.support.jumping_clock import clock_without_threads


@pytest.fixture
def clock(monkeypatch):
    return clock_without_threads(monkeypatch)


@pytest.fixture
async def world(clock):
    """Tests must name `clock` too, because pytest-trio looks for it only among their own arguments."""
    async with open_world() as opened:
        yield opened
