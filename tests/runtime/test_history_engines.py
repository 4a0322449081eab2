"""Tests that the usage metrics and logs of real containers are retained."""

from pathlib import Path

import pytest
import trio

from consensus import commands
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.container_gateway.logs import LogRequest
from runtime.logs.retained_logs import RetainedLogs
from runtime.usage_history.sampler import UsageSampler
from runtime.usage_history.store import SLOT_S
from runtime.usage_history.usage import UsageQuery
from tests.runtime.local_cluster import NODE
from tests.runtime.place import Place, all_serving, running, spec_of_web


@pytest.mark.slow
async def test_metrics_and_logs_are_retained_after_a_container_is_removed(place: Place, tmp_path: Path) -> None:
    """The counters come from the kernel, and the log from the engine's own files. The clock jumps from slot to slot."""
    place.kept_logs = RetainedLogs(tmp_path / "kept")
    now_s = 1_000_000.0 * SLOT_S
    async with running(place) as agent:
        usage = UsageSampler(
            NODE,
            place.cluster.fsm,
            place.engine,
            lambda: agent.running,
            folder=tmp_path,
            local=True,
            now_s=lambda: now_s,
        )
        await usage.sample()
        (task_id,) = await place.cluster.deploy(spec_of_web("echo out; echo err >&2; while :; do :; done"))
        await place.until(all_serving(1))
        engine_id = agent.running[task_id].engine_id
        for _ in range(2):
            now_s += SLOT_S
            await usage.sample()
            used_s = (await place.engine.cpu_time(engine_id)).cpu_s
            with trio.fail_after(30):
                while (await place.engine.cpu_time(engine_id)).cpu_s < used_s + 0.05:  # noqa: ASYNC110
                    await trio.sleep(0.01)
        assert usage.newest[task_id].used.cpu_s > 0
        query = UsageQuery(by="app", since_s=now_s - SLOT_S, until_s=now_s - 1, step_s=SLOT_S)
        (web,) = await usage.read(query)
        assert web.name == "web"
        assert (web.usage.cpu[0] or 0) > 0
        assert (web.usage.memory[0] or 0) > 10_000

        await place.cluster.propose(commands.DeleteApp("web"))
        await place.until(lambda tasks: not tasks)
    former = await place.kept_logs.former(namespace="default", app="web")
    assert [each.task.id for each in former] == [task_id]
    node = LocalContainerHandlers(agent, place.engine, list, place.kept_logs)
    async with node.logs(LogRequest(task_id=task_id)) as lines:
        assert {(line.stream, line.text) async for batch in lines for line in batch} == {
            ("stdout", b"out"),
            ("stderr", b"err"),
        }
