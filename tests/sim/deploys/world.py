"""A simulated cluster with the real API, orchestrator and deploy driver. A service's image says what it does."""

import random
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import trio
from msgspec.structs import replace

from api.app import create_app
from api.formats.helm.charts.service import HelmChartService
from consensus.commands import CreateUser
from consensus.log.feature_levels import LEVEL
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import StackDeploy
from consensus.model.task import Health, Task, TaskState, TaskStatus
from consensus.model.user import Role
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_row_by_name, list_deploys
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.stack_drivers.deploys import DeployDriver
from tests.api import conftest as api
from tests.sim.orchestrator_world import World

STACK = "shop"
WATCH_S = 10.0


def service(version: object, image: str = "good", **more: Any) -> dict[str, Any]:
    """A compose service.

    Images: `good` serves; `broken` keeps crashing; `unhealthy` never passes its check; `slow-N` serves after N seconds;
    `migrate-N` and `fail-N` exit with 0 and 3 after N seconds.
    `supervised` is like `good`, but exits with 0 once broken.
    """
    restart = "no" if image.startswith(("migrate", "fail")) else "always"
    return {"image": image, "restart": restart, "environment": {"VERSION": str(version)}, **more}


def route(domain: str = "shop.example.com") -> dict[str, Any]:
    return {"x-hivemind": {"routes": [{"domain": domain, "port": 80}]}}


AFTER_MIGRATION = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}


class DeployWorld(World):
    """`migrations` counts the started migrations by version, and `killed` those that were stopped before their end."""

    def __init__(self, rng: random.Random, nursery: trio.Nursery, *, nodes: int, level: int) -> None:
        super().__init__(rng, nursery, nodes=nodes, level=level)
        self.migrations: Counter[str] = Counter()
        self.killed: list[str] = []
        self.also_broken: set[str] = set()
        """The versions that no longer start, as after a migration of their data."""
        self.api = api.World()
        self.api.fsm, self.api.proposer = self.fsm, self._proposer
        self.api.deps = replace(
            self.api.deps, replica=self.fsm, proposer=self._proposer, now_s=self.wall_s, deploy_watch_s=WATCH_S
        )
        self.api.app = create_app(self.api.deps)
        self.api.app.dispatcher.services.shared[HelmChartService] = self.api.charts

    async def start(self) -> None:
        await self.open(OrchestratorConfig(deploy_watch_s=WATCH_S))
        self.nursery.start_soon(
            DeployDriver(self.api.app.dispatcher.services, self._proposer, self.raft, self._last_lines).run
        )
        self.admin = await self.add_user("ada", Role.ADMIN)

    async def upgrade(self) -> None:
        """Restart each daemon with the current version, and wait until the leader has raised the level."""
        for node in self.nodes.values():
            node.restart()
            node.facts = replace(node.facts, feature_level=LEVEL)
            await node.start()
        with trio.fail_after(600):
            await self.fsm.watch.wait_until(lambda: self.fsm.state.feature_level == LEVEL)

    async def add_user(self, name: str, role: Role) -> api.Client:
        await self.propose(CreateUser(user=api.user(name, role)))
        return api.Client(self.api, await self.api.login(name))

    async def _last_lines(self, task: Task, count: int) -> Sequence[str]:
        await trio.lowlevel.checkpoint()
        return [f"last words of {strip_namespace(task.app)}"]

    def first_status(self, task: Task) -> TaskStatus:
        spec = self.fsm.state.resolve_task_spec(task)
        (kind, _, seconds), version = spec.image.partition(":")[0].partition("-"), spec.env.get("VERSION", "")
        running = replace(super().first_status(task), started_at_s=self.wall_s())
        crashed = replace(
            running, state=TaskState.FAILED, health=Health.FAILED, exit_code=1, message="exited with code 1"
        )
        if kind == "supervised":
            crashed = replace(crashed, state=TaskState.COMPLETED, exit_code=0, message="exited with code 0")
        if kind == "broken" or version in self.also_broken:
            self._change_later(task, 30, replace(crashed, restart_count=8))
            return crashed
        if kind == "unhealthy":
            return replace(running, health=Health.UNHEALTHY, message="the health check fails")
        if kind == "slow":
            self._change_later(task, float(seconds), running)
            return replace(running, health=Health.STARTING)
        if kind in ("migrate", "fail"):
            self.migrations[version] += 1
            end_s = self.wall_s() + float(seconds)
            done = replace(running, state=TaskState.COMPLETED, exit_code=0, final=True, finished_at_s=end_s)
            failed = replace(done, state=TaskState.FAILED, exit_code=3, message="exited with code 3")
            self._change_later(task, float(seconds), done if kind == "migrate" else failed, migration=version)
        return running

    def _change_later(self, task: Task, delay_s: float, status: TaskStatus, migration: str = "") -> None:
        async def change() -> None:
            await trio.sleep(delay_s)
            containers = self.nodes[task.node_id or ""].containers
            if task.id in containers and containers[task.id].state is not TaskState.STOPPED:
                containers[task.id] = status
                self.changed()
            elif migration:
                self.killed.append(migration)

        self.nursery.start_soon(change)

    async def submit(self, services: dict[str, Any], client: Any = None, **options: Any) -> Any:
        """Send an atomic deploy, and return the response."""
        compose = {"services": services, **options.pop("compose", {})}
        body = {"compose": compose, "atomic": True, **options}
        status, response = await (client or self.admin).send("PUT", f"/stacks/{STACK}", body)
        assert status == 200, response
        return response

    async def deploy(self, services: dict[str, Any], client: Any = None, **options: Any) -> Any:
        """Send an atomic deploy, and return its result."""
        return await self.wait((await self.submit(services, client, **options))["deploy"])

    async def get(self, number: int) -> Any:
        return await self.admin.get(f"/stacks/{STACK}/deploys/{number}")

    async def wait(self, number: int, timeout_s: float = 7200) -> Any:
        with trio.move_on_after(timeout_s):
            await self.fsm.watch.wait_until(lambda: self.fsm.state.stack_deploys[f"{STACK}/{number}"].status.is_final)
        result = await self.get(number)
        assert result["is_final"], result
        return result

    async def wait_idle(self, timeout_s: float = 7200) -> None:
        with trio.fail_after(timeout_s):
            await self.fsm.watch.wait_until(
                lambda: find_deploy_in_progress(self.fsm.state, STACK) is None and not self.fsm.state.changing_apps
            )

    @property
    def history(self) -> list[StackDeploy]:
        return list_deploys(self.fsm.state, STACK)

    def app(self, name: str) -> Any:
        return find_row_by_name(self.fsm.state, "apps", STACK, name)

    def versions(self) -> dict[str, str]:
        """The version in the spec of each service."""
        return {strip_namespace(app.name): app.spec.env["VERSION"] for app in self.fsm.state.apps.values()}

    def serving(self) -> dict[str, set[str]]:
        """The versions that answer, by service."""
        state, found = self.fsm.state, dict[str, set[str]]()
        for task in filter(state.serves, state.tasks.values()):
            found.setdefault(strip_namespace(task.app), set()).add(state.resolve_task_spec(task).env["VERSION"])
        return found


@asynccontextmanager
async def open_world(seed: int = 0, *, nodes: int = 1, level: int = LEVEL) -> AsyncIterator[DeployWorld]:
    async with trio.open_nursery() as nursery:
        world = DeployWorld(random.Random(seed), nursery, nodes=nodes, level=level)
        await world.start()
        yield world
        nursery.cancel_scope.cancel()
