"""Tests that the CLI coordinates deploys on a cluster whose feature level cannot record them."""

import pytest

from consensus.log import feature_levels
from tests.sim.cluster.test_atomic_stack_deploys import deploy, list_changes, make_server_service, serve
from tests.sim.cluster.test_repeated_deploys import PROGRAMS, Stack


@pytest.mark.slow
def test_a_deploy_is_finished_or_rolled_back_by_its_client(simulate, tmp_path, monkeypatch):
    monkeypatch.setattr(feature_levels, "LEVEL", feature_levels.STACK_DEPLOYS - 1)
    stack = Stack(simulate(nodes=1, programs={**PROGRAMS, "serve": serve}), tmp_path, "shop")
    deploy(stack, old := {"api": make_server_service("api1"), "web": make_server_service("web", port=28301)})
    assert stack.get("/stacks/shop")["last_deploy"] is None

    text = deploy(
        stack,
        {"api": make_server_service("api2"), "front": make_server_service("front", is_broken=True, port=28301)},
        code=1,
    )
    assert ("a typo" in text, "Rolled back stack shop" in text, "shop/api" in text) == (True, True, False), text
    assert list_changes(stack, old) == []

    stack.write(new := {"api": make_server_service("api2"), "front": make_server_service("front", port=28301)})
    assert "Nothing was deployed" in stack.run("stack", "deploy", "-f", stack.file, "-d", "--atomic", code=1)
    assert stack.count_running() == {"api": 1, "web": 1}
    deploy(stack, new)
    assert (list_changes(stack, new), stack.count_running()) == ([], {"api": 1, "front": 1})

    before = {each["id"] for each in stack.get("/containers")["containers"]}
    stack.run("stack", "deploy", "-f", stack.file, "--force-recreate")
    assert before.isdisjoint(each["id"] for each in stack.get("/containers")["containers"])
    for words in (("history",), ("wait",), ("cancel",), ("rollback", "--to", "1")):
        assert "no recorded deploys" in stack.run("stack", *words, "shop", code=1)
    stack.run("stack", "rollback", "shop")
    assert list_changes(stack, old) == []
