"""Tests health checks and lifecycle hooks in containers of real engines."""

import pytest
import trio

from consensus.model.app_spec import Port
from consensus.model.health_check import HealthCheck, HttpProbe, LifecycleAction
from consensus.model.restart_policy import RestartPolicy
from consensus.model.task import Health, TaskState
from runtime.agent import Agent
from tests.runtime.place import Place, all_serving, running, spec_of_web

pytestmark = pytest.mark.slow

PATIENT = "trap 'cat said; exit 0' TERM; echo up; while :; do sleep 0.05; done"
SLOW_SERVER = 'mkdir -p www; cd www; echo hello > index.html; sleep 0.5; exec busybox httpd -f -p "${PORT:-8000}"'


def _make_health_check(command: str | list[str]) -> HealthCheck:
    return HealthCheck(command=command, interval="200ms", timeout="60s", retries=1)


def list_check_messages(agent: Agent, task_id: str) -> set[str]:
    report = agent.health(task_id)
    assert report is not None
    return {record.message for record in report.history}


async def test_a_container_is_started_checked_and_stopped_in_order(place: Place) -> None:
    """Each stage leaves a file that the next one needs. Commands are texts for the shell, and lists."""
    spec = spec_of_web(
        PATIENT,
        post_start=LifecycleAction(command="echo 1 > stage"),
        startup_check=_make_health_check(["/bin/sh", "-c", 'test "$(cat stage)" = 1 && echo 2 > stage']),
        readiness_check=_make_health_check("test -e ready"),
        health_check=_make_health_check(["test", "!", "-e", "sick"]),
        pre_stop=LifecycleAction(command=["/bin/sh", "-c", "rm sick; sleep 0.2; echo bye > said"]),
        stop_grace_period="10s",
    )
    async with running(place) as agent:
        (task_id,) = await place.cluster.deploy(spec)
        waits = "readiness_check: exit code 1"
        (task,) = await place.until(lambda tasks: tasks[0].status.message == waits)
        assert task.status.health is Health.STARTING
        engine_id = task.status.engine_id
        assert engine_id is not None

        async def run(command: str) -> bytes:
            return (await place.engine.exec(engine_id, ["/bin/sh", "-c", command], timeout_s=60)).output

        assert await run("cat stage; touch ready") == b"2\n"
        await place.until(all_serving(1))
        await run("rm ready")
        (task,) = await place.until(lambda tasks: tasks[0].health is Health.UNREADY)
        assert task.status.message == waits
        # The history is short.
        assert waits in list_check_messages(agent, task_id)
        await run("touch ready")
        (task,) = await place.until(all_serving(1))
        assert task.status.restart_count == 0
        await run("touch sick")
        await place.until(lambda tasks: tasks[0].status.restart_count == 1 and tasks[0].serving)
        assert {"health_check: exit code 1", "unhealthy: health_check: exit code 1"} <= list_check_messages(
            agent, task_id
        )
        said: list[bytes] = []
        with trio.fail_after(60):
            while len(said) < 3:
                async with place.engine.logs(engine_id) as lines:
                    said = [line.text async for batch in lines for line in batch if line.stream == "stdout"]
        assert said == [b"up", b"bye", b"up"]


async def test_a_failed_post_start_stops_the_container(place: Place) -> None:
    async with running(place):
        request = LifecycleAction(http=HttpProbe(path="/index.html", status=200))
        await place.cluster.deploy(
            spec_of_web(SLOW_SERVER, name="slow", ports=[Port(container_port=8000)], post_start=request)
        )
        await place.cluster.deploy(
            spec_of_web(
                "sleep 1000",
                name="bad",
                post_start=LifecycleAction(command="echo hello; echo no such table; exit 3"),
                restart=RestartPolicy(policy="no"),
            )
        )
        tasks = await place.until(
            lambda tasks: any(task.serving for task in tasks) and any(t.status.final for t in tasks)
        )
        found = {task.app: (task.status.state, task.status.message) for task in tasks}
        assert found == {
            "slow": (TaskState.RUNNING, ""),
            "bad": (TaskState.FAILED, "post_start: exit code 3: no such table"),
        }
