"""Tests stopping and starting apps, also while some nodes have the released version."""

import pytest

from consensus.log.feature_levels import ENDING_APPS, LEVEL


@pytest.fixture(params=[ENDING_APPS - 1, LEVEL], ids=["by events", "by the state"])
async def world(make_world, request):
    made = make_world()
    await made.found(feature_level=request.param)
    return made


async def test_a_start_after_two_stops_restores_the_replicas(admin, world):
    for namespace, replicas in ("shop", 3), ("blog", 5):
        await admin.send("POST", "/deploy", {"name": "web", "namespace": namespace, "image": "x"})
        await admin.send("POST", f"/scale?namespace={namespace}", {"name": "web", "replicas": replicas})
        for _ in range(2):
            assert (await admin.send("POST", f"/apps/web/stop?namespace={namespace}"))[0] == 200
    assert bool(world.fsm.state.stopped_apps) == (world.fsm.state.feature_level >= ENDING_APPS)
    for previous in 0, 3:
        status, answer = await admin.send("POST", "/apps/web/start?namespace=shop")
        assert (status, answer["previous_replicas"], answer["new_replicas"]) == (200, previous, 3)
    await admin.send("DELETE", "/apps/web?namespace=blog")
    assert not world.fsm.state.stopped_apps
