"""Tests `durable_responses` in compose files, and the status of its guarantee."""

import itertools

import pytest

from consensus import commands as c
from consensus.commands.volume_group import GroupPlan
from consensus.model.database import DataFacts
from consensus.model.node import NodeStatus
from consensus.queries.volumes.durable_responses import list_groups_delaying_responses
from hivemind.cli.output.replication import describe_durable_responses
from hivemind.orchestrator.volumes.durable_response_alerts import list_unconfirmed_write_alerts
from tests.api.test_stack_databases import LINE, deploy_for_warnings, describe, start_world, translate


def setting(value):
    return {} if value is None else {"durable_responses": value}


def make_project(top=True, service=None, route=None, *, db=(), **extension):
    routes = [
        {"domain": "a.example", "port": 80, **setting(route)},
        {"domain": "b.example", "redirect": "https://a.example"},
    ]
    project = describe(**dict(db)) | {"x-hivemind": {"copies": 2, **setting(top)}}
    project["services"]["web"] = {"image": "web", "x-hivemind": {"routes": routes, **setting(service), **extension}}
    return project


def test_the_innermost_setting_wins():
    for values in itertools.product([None, "true", "false"], repeat=3):
        wanted = translate(make_project(*values))
        assert not wanted.refusals
        expected = next(filter(None, reversed(values)), None) == "true"
        assert [route.durable_responses for route in wanted.apps["web"].routes] == [expected, False], values


@pytest.mark.parametrize("place", ["top", "service", "route"])
def test_invalid_values_are_refused(place):
    assert "durable_responses" in str(translate(make_project(**{place: "always"})).refusals[0])


def test_the_setting_applies_to_label_routes_and_a_stack_without_routes_gets_a_warning():
    top = {"x-hivemind": setting(True)}
    labelled = describe(labels={"traefik.http.routers.db.rule": "Host(`a.example`)"}, expose=["80"])
    assert translate(labelled | top).apps["db"].has_durable_routes
    assert "durable_responses: has no effect" in " ".join(map(str, translate(describe() | top).notes))


async def replicate(project):
    world, admin = await start_world()
    await world.fill("shop/data")
    await deploy_for_warnings(admin, project)
    await world.do(c.ArrangeGroups("node-1", {}, (GroupPlan(("shop/data",), ("node-2",)),)))
    return world, admin


@pytest.mark.parametrize(("without_copy", "state"), [("continue", "degraded"), ("wait", "blocked")])
async def test_the_status_reflects_the_stored_record_and_the_node_reports(without_copy, state):
    world, admin = await replicate(make_project(without_copy=without_copy))
    (group,) = world.fsm.state.volume_groups.values()

    async def read():
        stack = await admin.get("/stacks/shop")
        return describe_durable_responses(stack["durable_responses"]), len(
            list(list_unconfirmed_write_alerts(world.fsm.state))
        )

    assert await read() == (
        f"Durable responses: {state} (the replica of volume data on node node-2 has not caught up)",
        0,
    )
    await world.do(c.SetInSync(group.id, group.epoch, 0, ("node-2",)))
    assert await read() == ("Durable responses: active", 0)
    await world.do(c.SetNodeStatus(node_id="node-2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert await read() == (
        f"Durable responses: {state} (node node-2, which has the replica of volume data, is down)",
        1,
    )
    await world.do(c.SetNodeStatus(node_id="node-1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert await read() == ("Durable responses: blocked (node node-1, which writes volume data, is out of service)", 0)


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_managed_database_needs_no_replication_round_unless_it_shares_its_volume(is_shared):
    project = make_project(db=LINE)
    project["services"]["web"]["volumes"] = project["services"]["db"]["volumes"] * is_shared
    world, _ = await replicate(project)
    (app,), (copy,) = world.fsm.state.databases, world.fsm.state.live_copies.values()
    await world.do(
        c.ReportDatabase(app, "node-1", DataFacts(volume="shop/data", major=17, line=copy.line, superuser="p"))
    )
    assert bool(list_groups_delaying_responses(world.fsm.state, "shop")) == is_shared
