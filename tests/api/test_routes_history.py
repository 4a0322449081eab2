"""Tests that ``GET /history`` aggregates the usage metrics of all nodes."""

import json
from typing import Any

import pytest

from api.containers.usage_sums import sum_usage
from runtime.usage_history.usage import Usage, UsageSeries


async def test_app_usage_is_summed_over_nodes(admin: Any, world: Any) -> None:
    nodes = len(world.fsm.state.nodes)
    data = await admin.get("/history?by=app&step=1m")
    assert data["step_s"] == 60
    assert [(row["name"], row["namespace"], row["cpu"]) for row in data["series"]] == [
        ("web", "default", [float(nodes), None]),
        ("db", "shop", [float(nodes), None]),
    ]
    rows = (await admin.get("/history"))["series"]
    assert [row["node_id"] for row in rows] == sorted(world.fsm.state.nodes)
    await world.deploy("web", replicas=1)
    await admin.get("/history?app=web&node=node-1")
    asked = world.usage.asked[-1]
    assert (asked.by, asked.namespace, asked.app) == ("container", "default", "web")


def test_requests_of_all_nodes_count_for_a_container() -> None:
    def row(name: str, memory: float | None, requests: float) -> UsageSeries:
        usage = Usage(
            cpu=[memory], memory=[memory], received=[None], sent=[None], connections=[None], requests=[requests]
        )
        return UsageSeries(name=name, app="web", namespace="default", usage=usage)

    # Node c, where web.3 runs, did not answer.
    rows = sum_usage({"a": [row("web.2", None, 1.0), row("web.3", None, 5.0)], "b": [row("web.2", 10.0, 2.0)]})
    assert [(each.name, each.node_id, each.memory, each.requests) for each in rows] == [("web.2", "b", [10.0], [3.0])]


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("by=pod", "'by'"),
        ("app=web&by=node", "'app'"),
        ("stack=shop&by=node", "'stack'"),
        ("stack=shop&app=web", "'stack'"),
        ("step=often", "'step'"),
        ("since=yesterday", "'since'"),
        ("until=1", "'until'"),
        ("node=none", "node"),
    ],
)
async def test_bad_parameters_are_reported(admin: Any, query: str, named: str) -> None:
    status, body = await admin.send("GET", f"/history?{query}")
    assert status == 400
    assert named in json.dumps(body)


async def test_an_app_without_metrics_is_404_only_if_it_does_not_exist(admin: Any, world: Any) -> None:
    world.usage.known = False
    assert (await admin.send("GET", "/history?app=web"))[0] == 404
    await world.deploy("web", replicas=1)
    assert (await admin.get("/history?app=web"))["series"] == []


async def test_a_stack_gets_only_its_own_series_also_from_nodes_that_return_all(admin: Any, world: Any) -> None:
    assert [row["name"] for row in (await admin.get("/history?stack=shop"))["series"]] == ["db"]
    asked = world.usage.asked[-1]
    assert (asked.by, asked.namespace, asked.app) == ("app", "shop", "")
