"""Polls the nodes for the CPU counters of autoscaled apps' replicas."""

from collections.abc import Callable

import trio

from consensus.store.state import State
from hivemind.orchestrator.apps.autoscaling import Autoscaler, list_tasks_counted_for_cpu
from hivemind.orchestrator.deps import OrchestratorDeps

READ_TIMEOUT_S = 5.0


class CpuReader:
    """Polls CPU counters during one leadership term, and calls `wake` after each poll."""

    def __init__(
        self, deps: OrchestratorDeps, autoscaling: Autoscaler, interval_s: float, wake: Callable[[], None]
    ) -> None:
        self._deps = deps
        self._autoscaling = autoscaling
        self._interval_s = interval_s
        self._wake = wake
        self._news = trio.Event()

    def wake_if_idle(self) -> None:
        """Make an idle reader check again whether any app is autoscaled."""
        self._news.set()

    async def run(self) -> None:
        """Poll until cancelled. Sleeps while no app is autoscaled."""
        fsm = self._deps.fsm
        while True:
            self._news = trio.Event()
            if not self._autoscaling.apps(fsm.state):
                await self._news.wait()
                continue
            began_s = trio.current_time()
            await self._read_all_nodes(fsm.state)
            self._autoscaling.record_recommendations(fsm.state, trio.current_time())
            self._wake()
            await trio.sleep(max(self._interval_s, trio.current_time() - began_s))

    async def _read_all_nodes(self, state: State) -> None:
        by_node: dict[str, list[str]] = {}
        for name in self._autoscaling.apps(state):
            for task in list_tasks_counted_for_cpu(state, state.apps[name]):
                if task.node_id is not None and state.nodes[task.node_id].tasks_count_as_alive:
                    by_node.setdefault(task.node_id, []).append(task.id)
        with trio.move_on_after(READ_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for node_id, task_ids in by_node.items():
                    nursery.start_soon(self._read_node_cpu_counters, node_id, task_ids)

    async def _read_node_cpu_counters(self, node_id: str, task_ids: list[str]) -> None:
        readings = await self._deps.cpu_times(node_id, task_ids)
        self._autoscaling.use.add_readings(readings, trio.current_time())
