"""Tests `hivemind usage` against the real API."""

import json

from tests.hivemind.cli import test_git_stacks

world, bridge, hivemind = test_git_stacks.world, test_git_stacks.bridge, test_git_stacks.hivemind


async def test_a_namespace_selects_its_apps(world, hivemind):
    async def list_names(*flags):
        done = await hivemind("usage", "--since", "1", "-o", "json", *flags)
        assert done.exit_code == 0, done.stderr
        return [row["name"] for row in json.loads(done.stdout)], "--namespace is ignored" in done.stderr

    nodes = sorted(world.fsm.state.nodes)
    assert await list_names("-n", "shop") == (["db"], False)
    assert await list_names() == (nodes, False)
    assert await list_names("-n", "shop", "--by", "node") == (nodes, True)
