"""A cluster of one node with a real engine."""

import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from consensus.model.app_spec import AppSpec
from consensus.model.task import Task
from runtime.agent import Agent
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.engine.base import Engine
from runtime.logs.retained_logs import RetainedLogs
from tests.runtime.factories import NoRetainedLogs, NoSecretsOrConfigs, make_agent
from tests.runtime.local_cluster import NODE, LocalCluster
from tests.support.images import BUSYBOX_IMAGE


class Place:
    def __init__(self, open_engine: Callable[[], Engine]) -> None:
        self.engine = open_engine()
        self.open_engine = open_engine
        self.cluster_id = f"test-{uuid.uuid4().hex[:12]}"
        self.cluster = LocalCluster(session=self.cluster_id)
        self.data: SecretAndConfigDelivery | NoSecretsOrConfigs = NoSecretsOrConfigs()
        self.kept_logs: RetainedLogs | NoRetainedLogs = NoRetainedLogs()

    def agent(self) -> Agent:
        return make_agent(
            node_id=NODE,
            cluster_id=self.cluster_id,
            fsm=self.cluster.fsm,
            proposer=self.cluster,
            engine=self.engine,
            caught_up=self.cluster.caught_up,
            data=self.data,
            kept_logs=self.kept_logs,
        )

    async def until(self, condition: Callable[[list[Task]], bool], timeout_s: float = 90.0) -> list[Task]:
        watch = self.cluster.fsm.watch
        tasks: list[Task] = []
        with trio.move_on_after(timeout_s):
            while True:
                tasks = list(self.cluster.fsm.state.tasks.values())
                if condition(tasks):
                    return tasks
                await watch.wait_past_index(watch.index)
        raise AssertionError(f"it did not come; last: {[task.status for task in tasks]}")


@asynccontextmanager
async def running(place: Place) -> AsyncIterator[Agent]:
    async with trio.open_nursery() as nursery:
        agent = place.agent()
        await nursery.start(lambda task_status: agent.run(task_status=task_status))
        yield agent
        nursery.cancel_scope.cancel()


def spec_of_web(script: str, **more: object) -> AppSpec:
    values = {
        "name": "web",
        "image": BUSYBOX_IMAGE,
        "command": ["/bin/sh", "-c", script],
        "stop_grace_period": "1s",
        **more,
    }
    return AppSpec(**values)  # type: ignore[arg-type]


def all_serving(count: int) -> Callable[[list[Task]], bool]:
    return lambda tasks: len(tasks) == count and all(task.serving for task in tasks)
