"""A stack that follows a repository, whose runs the test executes in place of a node."""

from typing import Any

from consensus import commands as c
from consensus.apply.pipeline_run import runs_of
from consensus.model.pipeline_run import DEPLOY, Commit
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from tests.api.conftest import Client

URL = "https://git.test/team/shop"
SERVICES = {"web": {"image": "web:1"}, "db": {"image": "db:1"}}


def get_pipeline(world: Any) -> Any:
    return find_stack_pipeline(world.fsm.state, "shop")


def list_runs(world: Any) -> list[Any]:
    return runs_of(world.fsm.state, get_pipeline(world).name)


async def execute(world: Any, digit: str = "a", *, services: Any = None, failure: str = "") -> None:
    """End the newest run, after a deploy of `services`. Without a commit of its own, its hash is `digit` repeated."""
    run = list_runs(world)[-1]
    await world.propose(c.AssignPipelineRun(run.id, "node-1"))
    await world.propose(c.AdvancePipelineRun(run.id, 1, DEPLOY, run.commit or Commit(digit * 40, f"Commit {digit}")))
    if services:
        admin = Client(world, await world.login())
        assert (await admin.send("PUT", "/stacks/shop", {"compose": {"services": services}}))[0] == 200
    await world.propose(c.EndPipelineRun(run.id, 1, failure))


async def push(world: Any, digit: str, **result: Any) -> None:
    await world.propose(c.PushToPipeline(get_pipeline(world).name, "", Commit(digit * 40, f"Commit {digit}")))
    await execute(world, **result)
