"""Tests Helm hooks: their order, their failures, and nodes that stop while they run."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio

from api.stacks import release_changes
from consensus import commands
from consensus.log.errors import OutcomeUnknown
from consensus.model.task import TaskState, TaskStatus

PATH = "/helm/releases/web"


@pytest.fixture
async def world(make_world: Any, nursery: trio.Nursery) -> AsyncIterator[Any]:
    made = make_world()
    await made.found()
    nursery.start_soon(made.app.background.run)
    await trio.testing.wait_all_tasks_blocked()
    await made.add_node("node-1")
    yield made
    nursery.cancel_scope.cancel()


class Chart:
    """A release `web` whose hooks are given as ``name="events"`` or ``name={"": events, "-weight": …}``."""

    def __init__(self, client: Any, world: Any, **hooks: Any) -> None:
        self.client, self.world = client, world
        self.hooks = {name: {"": value} if isinstance(value, str) else value for name, value in hooks.items()}

    def body(self, **more: Any) -> dict[str, Any]:
        return {"chart": "bitnami/nginx", "values": {"hooks": self.hooks}, "detach": True, **more}

    async def install(self, **more: Any) -> Any:
        await self.client.send("POST", "/helm/repositories", {"name": "bitnami", "url": "https://charts.test"})
        status, answer = await self.client.send("POST", "/helm/releases", self.body(name="web", **more))
        assert status == 201, answer
        return answer

    async def end(self, job: str, state: TaskState = TaskState.COMPLETED) -> None:
        """Waits until the job runs, and ends it."""
        fsm = self.world.fsm
        with trio.fail_after(5):
            while not (
                tasks := [
                    each for each in fsm.state.list_app_tasks(job) if each.wanted and not each.is_finished_job_attempt
                ]
            ):
                await fsm.watch.wait_past_index(fsm.watch.index)
        placement = commands.Placement(tasks[0].id, "node-1")
        await self.world.propose(commands.PlaceTasks(placements=[placement]))
        await self.world.report(tasks[0].id, TaskStatus(state=TaskState.RUNNING, engine_id="e"))
        await self.world.report(tasks[0].id, TaskStatus(state=state, engine_id="e", message="exited with code 1"))

    async def over(self) -> Any:
        """The release when no change is in progress."""
        with trio.fail_after(5):
            while True:
                await trio.testing.wait_all_tasks_blocked()
                release = await self.client.get(PATH)
                if release["status"] in ("deployed", "failed"):
                    return release

    @property
    def jobs(self) -> list[str]:
        return sorted(self.world.fsm.state.jobs)

    @property
    def apps(self) -> list[str]:
        return sorted(self.world.fsm.state.apps)


async def test_hooks_run_in_sequence_before_and_after_the_change(admin: Any, world: Any) -> None:
    chart = Chart(
        admin,
        world,
        late={"": "pre-install", "-weight": "5"},
        early={"": "pre-install,post-upgrade", "-weight": "-5", "-delete-policy": "hook-succeeded"},
        after="post-install",
        other="pre-rollback",
    )
    answer = await chart.install()
    assert (answer["status"], answer["message"]) == ("pending-install", "Hooks are running")
    assert (chart.jobs, chart.apps) == (["early"], [])
    status, error = await admin.send("PUT", PATH, chart.body())
    assert (status, "another change (install) is in progress on node-1" in error["message"]) == (409, True)
    await chart.end("early")
    await chart.end("late")
    await chart.end("after")
    release = await chart.over()
    assert (release["status"], release["message"], chart.apps) == ("deployed", "", ["web"])
    assert chart.jobs == ["after", "late"], "the job of hook-succeeded is deleted"
    runs = {hook["name"]: hook["status"] for hook in release["hooks"]}
    assert runs == {"early": "", "late": "succeeded", "after": "succeeded", "other": ""}


async def test_a_failing_hook_stops_the_change(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, migrate={"": "pre-upgrade", "-delete-policy": "before-hook-creation"})
    await chart.install()
    body = chart.body(values={"hooks": chart.hooks, "image": "nginx:2"})
    await admin.send("PUT", PATH, body)
    await chart.end("migrate", TaskState.FAILED)
    release = await chart.over()
    assert (release["status"], release["revision"], chart.jobs) == ("failed", 2, ["migrate"])
    assert release["message"].splitlines() == [
        "hook 'migrate' failed: exited with code 1",
        *(f"line {number}" for number in range(5)),
    ]
    assert (await admin.get("/apps/web"))["image"] == "nginx"
    assert (await admin.get(f"{PATH}?revision=1"))["status"] == "deployed"
    # The next attempt runs the job again.
    await admin.send("PUT", PATH, body)
    await chart.end("migrate")
    release = await chart.over()
    assert (release["status"], bool(release["apps"][0]["deployment_id"])) == ("deployed", True)
    assert [(await admin.get(f"{PATH}?revision={number}"))["status"] for number in (1, 2)] == ["superseded", "failed"]


async def test_clients_that_wait_get_the_error_of_the_hook(admin: Any, world: Any, nursery: trio.Nursery) -> None:
    chart = Chart(admin, world, migrate={"": "post-install", "-delete-policy": "hook-failed"})
    nursery.start_soon(chart.end, "migrate", TaskState.FAILED)
    await admin.send("POST", "/helm/repositories", {"name": "bitnami", "url": "https://charts.test"})
    status, error = await admin.send("POST", "/helm/releases", chart.body(name="web", detach=False))
    assert (status, error["message"].splitlines()[0]) == (
        409,
        "install of release 'web': hook 'migrate' failed: exited with code 1",
    )
    assert (chart.jobs, chart.apps) == ([], ["web"])


async def test_a_release_whose_node_stopped_can_be_upgraded(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, migrate="pre-install,pre-upgrade")
    await chart.install()
    await world.propose(commands.StartNode(node_id="node-1", boot_id="b2", facts=world.fsm.state.nodes["node-1"].facts))
    release = await admin.get(PATH)
    assert (release["status"], release["message"]) == (
        "failed",
        "node node-1 stopped during the install, at hook migrate",
    )
    answer = await admin.send("PUT", PATH, chart.body())
    assert (answer[0], answer[1]["status"]) == (200, "pending-upgrade")
    await chart.end("migrate")
    assert (await chart.over())["status"] == "deployed"
    assert chart.apps == ["web"]


async def test_a_hook_that_takes_too_long_fails(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, slow="pre-install")
    await chart.install(timeout="10ms")
    release = await chart.over()
    assert release["message"] == "hook 'slow' failed: it has not finished after 0.01 s"


async def test_uninstalling_runs_hooks_and_deletes_them(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, before="pre-delete", after="post-delete")
    await chart.install()
    assert (await admin.send("DELETE", f"{PATH}?detach=true"))[0] == 200
    assert (await admin.get(PATH))["status"] == "uninstalling"
    await chart.end("before", TaskState.FAILED)
    release = await chart.over()
    assert (release["status"], release["message"].partition(":")[0], chart.apps) == (
        "deployed",
        "hook 'before' failed",
        ["web"],
    )
    await admin.send("DELETE", f"{PATH}?detach=true")
    await chart.end("before")
    await chart.end("after")
    with trio.fail_after(5):
        while (await admin.send("GET", PATH))[0] != 404:
            await trio.testing.wait_all_tasks_blocked()
    assert (chart.apps, chart.jobs) == ([], [])


async def test_tests_run_on_demand(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, smoke="test-success", load="test")
    await chart.install()
    error = (await admin.send("POST", f"{PATH}/test", {"names": ["none"]}))[1]
    assert error["message"] == "names: release 'web' has no test none; there are: load, smoke"
    _, answer = await admin.send("POST", f"{PATH}/test", {"names": ["smoke"], "detach": True})
    assert answer["status"] == "testing"
    await chart.end("smoke", TaskState.FAILED)
    release = await chart.over()
    assert (release["status"], release["message"].partition(":")[0]) == ("deployed", "hook 'smoke' failed")
    assert chart.jobs == ["smoke"]


async def test_hooks_can_be_skipped(admin: Any, world: Any) -> None:
    chart = Chart(admin, world, migrate="pre-install,pre-upgrade,pre-delete")
    assert (await chart.install(hooks=False))["status"] == "deployed"
    assert (await admin.send("PUT", PATH, chart.body(dry_run=True)))[1]["message"] == "Nothing was changed"
    assert (await admin.send("DELETE", f"{PATH}?no_hooks=true"))[0] == 200
    assert chart.jobs == []


async def test_a_change_survives_a_cluster_without_a_leader(
    admin: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The outcome of each step is unknown at first: the entry is applied, or lost."""
    chart = Chart(admin, world, migrate="pre-install")
    propose, calls = world.proposer.propose, []

    async def unsure(command: Any, **options: Any) -> Any:
        if not isinstance(command, commands.Batch):
            return await propose(command, **options)
        calls.append(command)
        if len(calls) % 3 == 1:
            raise OutcomeUnknown("no leader")
        done = await propose(command, **options)
        if len(calls) % 3 == 2:
            raise OutcomeUnknown("no leader")
        return done

    await admin.send("POST", "/helm/repositories", {"name": "bitnami", "url": "https://charts.test"})
    monkeypatch.setattr(world.proposer, "propose", unsure)
    monkeypatch.setattr(release_changes, "_RETRY_S", 0.01)
    status, answer = await admin.send("POST", "/helm/releases", chart.body(name="web"))
    assert (status, answer["status"], chart.jobs) == (201, "pending-install", ["migrate"])
    await chart.end("migrate")
    release = await chart.over()
    assert (release["status"], release["revision"], chart.apps) == ("deployed", 1, ["web"])
