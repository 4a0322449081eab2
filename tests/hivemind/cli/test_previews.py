"""Tests the CLI commands for previews, against the real API."""

from msgspec.structs import replace

from consensus.model.preview import DEFAULT_QUOTAS, PreviewSettings
from consensus.queries.stacks.previews import find_preview_settings
from tests.api.conftest import Client
from tests.api.test_previews import Shop, make_github_event
from tests.hivemind.cli import test_git_stacks

bridge, hivemind, world = test_git_stacks.bridge, test_git_stacks.hivemind, test_git_stacks.world


async def test_flags_override_the_settings_and_a_deploy_keeps_them(world, hivemind):
    shop = await Shop(world, Client(world, await world.login())).open()

    async def run(*arguments):
        done = await hivemind("stack", *arguments)
        assert done.exit_code == 0, done.stderr
        return done.stdout

    await run("previews", "enable", "shop", "--variable", "A=1", "--variable", "B=2", "--cpu", "1", "--forks")
    await run("previews", "enable", "shop", "--variable", "A-", "--containers", "none", "--no-forks", "--limit", "2")
    assert not shop.state.pipeline_runs, "production is not deployed"
    await run("deploy", "shop", "-d", "--variable", "KEY=other")
    quotas = replace(DEFAULT_QUOTAS, cpu_limit=1, max_containers=None)
    assert find_preview_settings(shop.state, "shop") == PreviewSettings(
        domain="preview.example.com", isolated=False, limit=2, variables={"B": "2"}, quotas=quotas
    )

    await shop.send(make_github_event())
    assert (await run("previews", "ls", "shop")).splitlines()[1].split()[:3] == ["7", "shop-pr-7", "deploying"]
    refused = await hivemind("stack", "detach", "shop-pr-7")
    assert "`hivemind stack previews rm shop 7`" in refused.stderr
    await run("previews", "rm", "shop", "7")
    assert await shop.list_statuses() == {7: "ended"}

    await run("previews", "disable", "shop")
    assert find_preview_settings(shop.state, "shop") is None
    assert "--domain is required" in (await hivemind("stack", "previews", "enable", "shop")).stderr
