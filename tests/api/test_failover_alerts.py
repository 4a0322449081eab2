"""Tests that a failover raises at most one alert per stack, and only for retained copies with newer data."""

import itertools

import pytest

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import Port
from consensus.model.http_route import HttpRoute
from consensus.model.volume_copies import Comparison, copy_id
from hivemind.orchestrator.stacks import undo_copy_expiry
from tests.api.conftest import NOW_S
from tests.api.copied_volumes import CopyWorld
from tests.api.test_scopes import scoped
from tests.consensus.making import spec

SAME, NEWER = Comparison(is_identical=True), Comparison(missing=3)
QUIET = (SAME, Comparison())
LOUD = (NEWER, Comparison(modified=1), Comparison(deleted=1), Comparison(problem="I/O error"))


@pytest.fixture
async def world():
    return await CopyWorld().start()


async def fail_over(world, *volumes):
    for name in volumes:
        await world.copy(name)
    return await world.fail_over_and_return(*volumes)


def list_alerts(world):
    return [each for each in world.fsm.state.alerts.values() if each.kind == "copy-kept"]


def list_expiring(world):
    return {each.copy_id for each in undo_copy_expiry.plan_expiry(world.fsm.state, NOW_S + 1e9)[0]}


async def test_failover_alerts_and_expiry_match_each_combination_of_comparison_results(world):
    keys = await fail_over(world, "shop/a", "shop/b", "blog/a")
    assert (list_alerts(world), list_expiring(world)) == ([], set())
    for chosen in itertools.product(QUIET + LOUD, QUIET + LOUD, (SAME, NEWER)):
        results = dict(zip(keys, chosen, strict=True))
        await world.do(c.ReportComparisons("node-1", results))
        expected = [{key for key in stack if results[key] in LOUD} for stack in (keys[2:], keys[:2])]
        alerts = sorted(list_alerts(world), key=lambda each: each.id)
        assert [{key for key in keys if key in each.message} for each in alerts] == list(filter(None, expected))
        assert list_expiring(world) == {key for key in keys if results[key] == SAME}


@pytest.mark.parametrize(
    ("level", "is_in_sync", "is_lossless"), [(LEVEL, True, True), (LEVEL, False, False), (6, True, False)]
)
async def test_the_alert_says_if_durable_responses_lost_nothing(level, is_in_sync, is_lossless):
    world = await CopyWorld().start(feature_level=level)
    await world.copy("a")
    route = HttpRoute(domain="shop.example.com", durable_responses=True)
    await world.do(c.DeployApp(spec(replicas=0, ports=[Port(80)], routes=[route])))
    group, name = world.find_group("a"), world.choose_copy_name("a")
    await world.do(c.SetInSync(group.id, group.epoch, 0, ("node-2",) * is_in_sync))
    await world.lose("node-1")
    await world.do(c.PromoteCopy("a"))
    await world.finish_failover("a", "node-2", snapshots={"a": "round"})
    await world.do(c.ReportComparisons("node-1", {copy_id(name.engine_name): NEWER}))
    (alert,) = list_alerts(world)
    assert ("Only unacknowledged or non-HTTP writes" in alert.message) is is_lossless
    assert ("left the last writes behind" in alert.message) is not is_lossless


async def test_a_tenant_sees_its_alert_until_the_last_copy_is_deleted(world):
    *own, other = await fail_over(world, "shop/a", "shop/b", "blog/a")
    await world.do(c.ReportComparisons("node-1", dict.fromkeys((*own, other), NEWER)))
    nora = await scoped(world, ("*", "*", "namespace/shop"))
    viewer = await scoped(world, ("read", "volumes", "namespace/shop"), name="vic")
    for method, rest in (("GET", "files"), ("GET", "files/archive"), ("POST", "recover")):
        assert (await nora.send(method, f"/kept-copies/{other}/{rest}"))[0] == 404
        assert (await viewer.send(method, f"/kept-copies/{own[0]}/{rest}"))[0] == 403
    assert (await nora.send("POST", f"/kept-copies/{own[0]}/recover", {"paths": ["../a"]}))[0] == 400
    for _ in own:
        (alert,) = (await nora.get("/alerts"))["alerts"]
        assert alert["title"] == "Failover of shop left data behind"
        assert (await nora.send("DELETE", "/kept-copies/" + alert["resource"].partition("/")[2]))[0] == 200
    assert [each.subject for each in list_alerts(world)] == ["blog/failover"]


async def test_an_acknowledgement_does_not_cover_a_later_retained_copy(world, admin):
    first, second = await fail_over(world, "shop/a", "shop/b")
    await world.do(c.ReportComparisons("node-1", {first: NEWER}))
    await world.do(c.AcknowledgeAlert(list_alerts(world)[0].id, "admin"))
    status, error = await admin.send("GET", f"/kept-copies/{second}/files")
    assert (status, "not compared yet" in error["message"]) == (409, True)
    await world.do(c.ReportComparisons("node-1", {second: NEWER}))
    assert [each.acknowledged_by for each in list_alerts(world)] == [None]


@pytest.mark.parametrize(
    "order", [None, c.DeleteVolume("a"), c.ResetVolume("a"), c.BindVolume("a", "node-2", "node-3", "x")]
)
async def test_an_identical_retained_copy_is_kept_once_it_may_be_the_only_one(world, order):
    (key,) = await fail_over(world, "a")
    await world.do(c.ReportComparisons("node-1", {key: SAME}))
    await world.lose("node-2")
    if order is not None:
        await world.do(order)
    assert key in world.fsm.state.kept_copies
    assert key not in list_expiring(world)
