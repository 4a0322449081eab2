"""Tests which commits are deployed when webhooks are late or forged, and when a stack's owner changes."""

import itertools
from types import SimpleNamespace

import pytest

from consensus import commands as c
from consensus.apply.pipeline_run import runs_of
from consensus.model.pipeline_run import CLONE, Commit, PipelineRunStatus
from runtime.pipelines import execution
from runtime.pipelines.git_urls import CheckoutFailed
from tests.api.conftest import Client
from tests.api.git_stacks import URL, execute, get_pipeline, list_runs, push

A, B, C, D = (digit * 40 for digit in "abcd")


class Hooked:
    """A pipeline with a webhook, whose runs the test executes in place of a node."""

    def __init__(self, world, client, name):
        self.world, self.client, self.name = world, client, name

    async def create(self, **settings):
        body = {"name": self.name, "namespace": self.name, "repository_url": URL, **settings}
        assert (await self.client.send("POST", "/cicd/pipelines", body))[0] == 201
        _, self.hook = await self.client.send("POST", f"/cicd/pipelines/{self.name}/webhook?namespace={self.name}")
        (self.key,) = (key for key, row in self.world.fsm.state.pipelines.items() if row.namespace == self.name)
        return self

    async def deliver(self, before, after, ref="refs/heads/main"):
        event, token = {"ref": ref, "before": before, "after": after}, {"X-Gitlab-Token": self.hook["secret"]}
        status, body, _ = await self.client.request("POST", self.hook["path"].removeprefix("/api"), event, **token)
        assert status == 202, body
        return self.world.fsm.state.pipeline_runs[body["data"]["run_id"]]

    async def execute(self, head):
        """End the runs that wait, while the branch is at `head`. Returns their commits."""
        hashes = []
        for run in runs_of(self.world.fsm.state, self.key):
            if not run.status.ended:
                commit = run.commit or Commit(head)
                await self.world.propose(c.AssignPipelineRun(run.id, "node-1"))
                await self.world.propose(c.AdvancePipelineRun(run.id, 1, CLONE, commit))
                await self.world.propose(c.EndPipelineRun(run.id, 1))
                hashes.append(commit.hash)
        return hashes


@pytest.mark.parametrize("settings", [{}, {"stack_config": {}}], ids=["app", "stack"])
@pytest.mark.parametrize("is_busy", [False, True])
async def test_no_order_of_deliveries_deploys_an_older_commit_after_a_newer_one(world, admin, settings, is_busy):
    for number, pushes in enumerate(itertools.permutations([(A, B), (B, C), (C, D)])):
        pipeline = await Hooked(world, admin, f"p{number}").create(**settings)
        await pipeline.deliver("0" * 40, A)
        deployed = await pipeline.execute(head=A)
        for before, after in pushes:
            await pipeline.deliver(before, after)
            deployed += [] if is_busy else await pipeline.execute(head=D)
        deployed += await pipeline.execute(head=D)
        assert (deployed, deployed[-1]) == (sorted(deployed), D), pushes


async def test_ordered_pushes_build_their_own_commits_even_after_a_force_push(world, admin):
    pipeline = await Hooked(world, admin, "web").create()
    for before, after in itertools.pairwise(["0" * 40, A, B, A]):
        await pipeline.deliver(before, after)
        assert await pipeline.execute(head=D) == [after]


async def test_a_holder_of_the_webhook_secret_cannot_choose_the_commit(world, admin):
    """Any operator can get the secret, and git servers also give out the commits of forks by their hashes."""
    branch = await Hooked(world, admin, "shop").create(stack_config={})
    assert [(await branch.deliver(before, B)).commit for before in ("", A, B)] == [None] * 3
    tags = await Hooked(world, admin, "blog").create(stack_config={}, trigger_config={"tags": ["v*"]})
    assert (await tags.deliver(A, B, "refs/tags/v1")).commit == Commit(tag="v1")


async def test_a_run_whose_clone_fails_still_records_its_commit(world, admin, monkeypatch, tmp_path):
    pipeline = await Hooked(world, admin, "shop").create(stack_config={})
    run = await pipeline.deliver(A, B)
    await world.propose(c.AssignPipelineRun(run.id, "node-1"))

    async def newest(*_):
        return Commit(B)

    async def check_out(*_):
        raise CheckoutFailed("a submodule is gone")

    async def add(*_):
        pass

    monkeypatch.setattr(
        execution, "open_pipeline_repository", lambda *_: SimpleNamespace(newest=newest, check_out=check_out)
    )
    tools = SimpleNamespace(report=world.propose, logs=SimpleNamespace(add=add))
    with pytest.raises(CheckoutFailed):
        await execution.PipelineAttempt(get_pipeline(world), list_runs(world)[-1], tools, None, tmp_path)._clone()
    assert list_runs(world)[-1].commit == Commit(B)


async def test_commits_chosen_by_an_earlier_owner_do_not_get_the_next_owners_permissions(world, admin):
    olga = Client(world, await world.login("olga"))

    async def rerun(run):
        return (await olga.send("POST", f"/cicd/pipelines/shop/runs/{run.id}/rerun"))[0]

    await olga.send("PUT", "/stacks/shop/source", {"repository_url": URL, "branch": "mine"})
    await execute(world, "a")
    await push(world, "b", failure="deploy: privileged needs permission nodes:update")
    good, refused = list_runs(world)
    assert await rerun(refused) == 200
    waiting = list_runs(world)[-1]

    world.clock.now_s += 1
    await admin.send("PUT", "/cicd/pipelines/shop/owner", {"owner": "admin", "node_power": True})
    await admin.send("PUT", "/stacks/shop/source", {"repository_url": URL})
    assert world.fsm.state.pipeline_runs[waiting.id].status is PipelineRunStatus.CANCELED
    await execute(world, "c", failure="deploy: the registry is away")
    own = list_runs(world)[-1]
    # A commit that has succeeded may have other files in the folder that the admin has named.
    assert (await olga.send("POST", "/stacks/shop/rollback", {"commit": A}))[0] == 403
    assert [await rerun(run) for run in (refused, waiting, good, own)] == [403, 403, 403, 200]
    assert (await admin.send("POST", "/stacks/shop/rollback", {"commit": A}))[0] == 200
    assert await rerun(good) == 200, "the owner has chosen that commit now"
