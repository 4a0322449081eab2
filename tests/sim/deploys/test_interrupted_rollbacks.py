"""Tests that a rollback's failed update still counts as unapplied after a settings change supersedes the rollback."""

import pytest

from tests.sim.deploys.world import STACK, service


async def change_settings(world, services):
    status, response = await world.admin.send("PATCH", f"/stacks/{STACK}/settings", {"services": services})
    assert status == 200, response
    return (await world.wait(response["deploy"]))["status"]


@pytest.mark.parametrize("changed", ["web", "worker", "api"])
@pytest.mark.parametrize("variables", [{}, {"VERSION": "own"}], ids=["worker fails", "worker returns"])
async def test_a_failed_settings_change_does_not_mark_newer_code_as_a_manual_change(clock, world, changed, variables):
    await world.deploy({"web": service(1), "api": service(0)})
    added = {"worker": {"extends": "web", "patch": {"args": ["work"]}, "variables": variables}}
    assert await change_settings(world, added) == "succeeded"
    await world.deploy({"web": service(2), "api": service(0)})
    world.also_broken |= {"1", "wrong"}
    assert (await world.admin.send("POST", f"/stacks/{STACK}/revert"))[0] == 200
    assert await change_settings(world, {changed: {"variables": {"VERSION": "wrong"}}}) == "rolled_back"
    await world.wait_idle()

    stack, newer = (
        await world.admin.get(f"/stacks/{STACK}"),
        [it for it in ("web", "worker") if world.versions()[it] == "2"],
    )
    assert (world.history[-2].status, "web" in newer, stack["manual_changes"]) == ("superseded", True, [])
    assert [each["service"] for each in stack["unapplied"] if each["kind"] == "update"] == newer

    world.also_broken.clear()
    assert await change_settings(world, {changed: {"variables": {"KEY": "right"}}}) == "succeeded"
    assert (world.serving()["web"], (await world.admin.get(f"/stacks/{STACK}"))["unapplied"]) == ({"1"}, [])
