"""A simulated cluster: the state machine and the orchestrator are real; nodes, agents and gossip are simulated.

It runs under trio's MockClock, without threads. Therefore its sizes stay below THREAD_FROM_SIZE.
"""

import random
from collections.abc import Mapping, Sequence

import trio
from msgspec.structs import replace

from consensus.commands import AddNode, AnyCommand, ReportPaths, ReportTasks, StartNode, TaskReport
from consensus.log.feature_levels import LEVEL
from consensus.model.node import NodeStatus
from consensus.model.task import DesiredState, Health, Task, TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter, format_wait_reason
from consensus.outcomes import AnyOutcome
from consensus.queries.volumes.single_writer_rule import find_contested_volume
from consensus.replica.proposer import RaftlessTestProposer
from consensus.store.secondary_indexes import SPECS_BY_HOST_PATH, VOLUMES_BY_PATH
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import OrchestratorDeps
from hivemind.orchestrator.loop import Orchestrator
from hivemind.orchestrator.membership_view import MemberState, MemberView
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from runtime.engine.base import CpuTime
from runtime.peers.errors import PeerUnreachable
from tests.consensus.making import facts, founded_machine
from tests.sim.cpu_load import CpuLoad

WALL_START_S = 1_700_000_000.0


class Gossip:
    """A MemberSource whose views the simulation sets."""

    def __init__(self) -> None:
        self._views: dict[str, MemberView] = {}
        self._changed = trio.Event()

    def get_member_views(self) -> Mapping[str, MemberView]:
        return dict(self._views)

    def node_metrics(self) -> NodeLoadAndCoordinates:
        return NodeLoadAndCoordinates()

    async def changed(self) -> None:
        await self._changed.wait()

    def set_view(self, view: MemberView) -> None:
        self._views[view.node_id] = view
        self._changed.set()
        self._changed = trio.Event()


class Leadership:
    """A RaftView that can lose and regain the leadership."""

    def __init__(self) -> None:
        self.term = 1
        self.voters: tuple[str, ...] = ("n0",)
        self.changes: list[str] = []
        self._deposed = trio.Event()

    async def wait_until_leader(self) -> int:
        await trio.lowlevel.checkpoint()
        return self.term

    async def deposed(self, term: int) -> None:
        while self.term == term:
            await self._deposed.wait()

    def new_term(self) -> None:
        self.term += 1
        self._deposed.set()
        self._deposed = trio.Event()

    async def read_barrier(self, *, timeout_s: float) -> int:
        await trio.sleep(0.01)
        return 0

    async def wait_applied(self, index: int) -> None:
        await trio.lowlevel.checkpoint()

    def caught_up(self, node_id: str) -> bool:
        return True

    async def transfer_leadership(self, heir: str, *, timeout_s: float) -> None:
        await trio.lowlevel.checkpoint()
        self.changes.append(f">{heir}")

    async def add_voter(self, node_id: str, *, timeout_s: float) -> None:
        await trio.sleep(0.05)
        self.voters = (*self.voters, node_id)
        self.changes.append(f"+{node_id}")

    async def remove_voter(self, node_id: str, *, timeout_s: float) -> None:
        await trio.sleep(0.05)
        self.voters = tuple(voter for voter in self.voters if voter != node_id)
        self.changes.append(f"-{node_id}")


class SimulatedMachine:
    """One node: its daemon, and its containers, which survive the daemon but not a loss of power."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.id = f"n{number}"
        self.facts = facts(number, feature_level=world.fsm.state.feature_level)
        self.boots = 0
        self.containers: dict[str, TaskStatus] = {}
        self.writes: dict[str, frozenset[str]] = {}
        self.up = False
        self._resumed = trio.Event()
        self._resumed.set()
        self._daemon: trio.CancelScope | None = None
        self._busy: set[str] = set()

    @property
    def boot_id(self) -> str:
        return f"{self.id}-{self.boots}"

    @property
    def paused(self) -> bool:
        return not self._resumed.is_set()

    @property
    def answers(self) -> bool:
        return self.up and not self.paused

    def _gossip(self, state: MemberState, *, restarting: bool = False) -> None:
        self.world.gossip.set_view(MemberView(self.id, state, self.boot_id, restarting))

    async def start(self) -> None:
        self.boots += 1
        self.up = True
        self._resumed.set()
        await self.world.propose(StartNode(self.id, boot_id=self.boot_id, facts=self.facts))
        self.world.nursery.start_soon(self._run)
        await self._announce()

    async def _announce(self) -> None:
        await trio.sleep(self.world.rng.uniform(0, 0.5))
        if self.answers:
            self._gossip(MemberState.ALIVE)

    def stop(self, *, power: bool) -> None:
        """Kill the daemon, and with `power` the containers too."""
        self.up = False
        if self._daemon is not None:
            self._daemon.cancel()
        if power:
            self.containers.clear()
        self.world.nursery.start_soon(self._missed, self.boots)

    def restart(self) -> None:
        """Restart the daemon by SIGTERM, which it announces."""
        self._gossip(MemberState.ALIVE, restarting=True)
        self.up = False
        if self._daemon is not None:
            self._daemon.cancel()

    def pause(self) -> None:
        self._resumed = trio.Event()
        self.world.nursery.start_soon(self._missed, self.boots)

    async def resume(self) -> None:
        self._resumed.set()
        self.world.changed()
        await self._announce()

    async def _missed(self, boots: int) -> None:
        for state, after_s in ((MemberState.SUSPECT, 1.0), (MemberState.DEAD, 3.0)):
            await trio.sleep(self.world.rng.uniform(0.5, 1.5) * after_s)
            if self.boots == boots and not self.answers:
                self._gossip(state)

    async def _run(self) -> None:
        self._busy.clear()
        with trio.CancelScope() as self._daemon:
            async with trio.open_nursery() as nursery:
                while True:
                    seen = self.world.version
                    if not self.paused:
                        await self._work(nursery)
                        await self._report_paths()
                    await self.world.newer_than(seen)

    async def _report_paths(self) -> None:
        """Report the mounted host paths, as runtime.volumes.mounting.host_paths does. Every node has all of them."""
        state = self.world.fsm.state
        found = dict.fromkeys(sorted({*state.list_terms(SPECS_BY_HOST_PATH), *state.list_terms(VOLUMES_BY_PATH)}), True)
        if found and self.answers and state.nodes[self.id].host_paths != found:
            await self.world.propose(ReportPaths(self.id, self.boot_id, found))

    async def _work(self, nursery: trio.Nursery) -> None:
        state = self.world.fsm.state
        share = {task.id: task for task in state.list_node_tasks(self.id)}
        for task in share.values():
            if (
                task.wanted
                and not task.is_finished_job_attempt
                and task.id not in self.containers
                and task.id not in self._busy
            ):
                if task.run and task.status.state is TaskState.RUNNING:
                    # The attempt ended with the machine, and does not start again.
                    self.containers[task.id] = replace(task.status, state=TaskState.FAILED, health=Health.UNKNOWN)
                else:
                    # Before the start runs, because the next round may come first.
                    self._busy.add(task.id)
                    nursery.start_soon(self._start, task.id)
            never_began = task.desired_state is DesiredState.STOPPED and not task.is_finished_job_attempt
            if never_began and task.id not in self.containers and task.id not in self._busy:
                self.containers[task.id] = replace(task.status, state=TaskState.STOPPED)
        for task_id in list(self.containers):
            if self._is_to_stop(share.get(task_id), self.containers[task_id]) and task_id not in self._busy:
                nursery.start_soon(self._stop, task_id)
        reports = [
            TaskReport(task_id, status)
            for task_id, status in self.containers.items()
            if task_id in share and share[task_id].status != status and status.follows(share[task_id].status)
        ]
        removed = [
            task.id
            for task in share.values()
            if task.desired_state is DesiredState.REMOVED
            and task.id not in self.containers
            and task.id not in self._busy
        ]
        if (reports or removed) and state.nodes[self.id].status not in (NodeStatus.LOST, NodeStatus.LEFT):
            await self.world.propose(ReportTasks(self.id, reports, removed))

    def _is_to_stop(self, task: Task | None, status: TaskStatus) -> bool:
        if task is None or task.desired_state is DesiredState.REMOVED:
            return True
        return task.desired_state is DesiredState.STOPPED and not status.state.terminal

    async def _start(self, task_id: str) -> None:
        await trio.sleep(self.world.rng.uniform(0.1, 2.0))
        await self._resumed.wait()
        while other_id := self._awaits_end(task_id):
            await self._report_awaited(task_id, other_id)
            await self.world.newer_than(self.world.version)
            await self._resumed.wait()
        self._busy.discard(task_id)
        task = self.world.fsm.state.tasks.get(task_id)
        if task is not None and task.wanted and task.node_id == self.id:
            self.containers[task_id] = self.world.first_status(task)
            self.writes[task_id] = frozenset(self.world.fsm.state.resolve_task_spec(task).sharing_by_writable_volume)
            if task.run:
                self.world.begun(task)
                self.world.nursery.start_soon(self._end, task_id)
        self.world.changed()

    async def _report_awaited(self, task_id: str, other_id: str) -> None:
        wait = AwaitsWriter(other_id)
        status = TaskStatus(state=TaskState.STARTING, message=format_wait_reason(wait))
        if self.world.fsm.state.tasks[task_id].status != status:
            await self.world.propose(ReportTasks(self.id, [TaskReport(task_id, status)]))

    def _awaits_end(self, task_id: str) -> str:
        """As runtime.volumes.mounting.writer_lock: another task that writes to the same volume, and must end first."""
        state = self.world.fsm.state
        task = state.tasks.get(task_id)
        if task is None or not task.wanted or task.node_id != self.id:
            return ""
        volumes = state.resolve_task_spec(task).sharing_by_writable_volume.keys()
        for other_id, status in self.containers.items():
            other = state.tasks.get(other_id)
            here = other is not None and other.node_id == self.id
            if status.state.terminal or self.writes[other_id].isdisjoint(volumes):
                continue
            if not here or (other is not None and find_contested_volume(state, task, other)):
                return other_id
        return ""

    async def _end(self, task_id: str) -> None:
        """Let an attempt work, which sometimes fails. It does not continue while its machine is paused."""
        await trio.sleep(self.world.rng.uniform(0.5, 5))
        await self._resumed.wait()
        status = self.containers.get(task_id)
        if status is not None and status.state is TaskState.RUNNING:
            state = TaskState.FAILED if self.world.rng.random() < 0.2 else TaskState.COMPLETED
            self.containers[task_id] = replace(status, state=state, health=Health.UNKNOWN)
        self.world.changed()

    async def _stop(self, task_id: str) -> None:
        self._busy.add(task_id)
        await trio.sleep(self.world.rng.uniform(0.1, 1.0))
        await self._resumed.wait()
        self._busy.discard(task_id)
        task, status = self.world.fsm.state.tasks.get(task_id), self.containers.get(task_id)
        if task is None or task.node_id != self.id or task.desired_state is DesiredState.REMOVED:
            self.containers.pop(task_id, None)
        elif status is not None and not status.state.terminal:
            self.containers[task_id] = replace(status, state=TaskState.STOPPED, health=Health.UNKNOWN)
        self.world.changed()


class World:
    """The simulated cluster. `open` starts it in `nursery`."""

    def __init__(self, rng: random.Random, nursery: trio.Nursery, *, nodes: int, level: int = LEVEL) -> None:
        self.rng = rng
        self.nursery = nursery
        self.fsm = founded_machine(level)
        self.gossip = Gossip()
        self.raft = Leadership()
        self.commands: list[AnyCommand] = []
        self.pings: list[str] = []
        self.version = 0
        self.moved: set[str] = set()
        self.bad_images: dict[str, TaskStatus] = {}
        self.duplicates: list[str] = []
        self.load = CpuLoad()
        self._changed = trio.Event()
        self._proposer = RaftlessTestProposer(self.fsm, now_s=self.wall_s)
        self.nodes = {f"n{i}": SimulatedMachine(self, i) for i in range(nodes)}
        self.fsm.add_outcome_listener(lambda *_: self._answered())

    def begun(self, task: Task) -> None:
        """Record the start of an attempt, and whether another attempt of the same slot of its run is still running."""
        others = (one for one in self.fsm.state.list_app_tasks(task.app) if one.run == task.run)
        running = [
            one.id for one in others if one.slot == task.slot and not one.is_finished_job_attempt and one.id != task.id
        ]
        self.duplicates += [f"{task.id} began beside {other}" for other in running]

    def first_status(self, task: Task) -> TaskStatus:
        """The state of a task's container after its start: it runs, unless its image is a bad one."""
        engine_id = f"e-{task.id}"
        bad = self.bad_images.get(self.fsm.state.resolve_task_spec(task).image)
        if bad is not None:
            return replace(bad, engine_id=engine_id)
        return TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, engine_id=engine_id)

    def wall_s(self) -> float:
        return WALL_START_S + trio.current_time()

    async def propose(self, command: AnyCommand) -> AnyOutcome:
        return (await self._proposer.propose(command)).outcome

    def _answered(self) -> None:
        self.moved.update(self.fsm.state.moves)
        self.changed()

    def changed(self) -> None:
        self.version += 1
        self._changed.set()
        self._changed = trio.Event()

    async def newer_than(self, version: int) -> None:
        while self.version <= version:
            await self._changed.wait()

    async def _ping(self, node_id: str) -> None:
        self.pings.append(node_id)
        await trio.sleep(self.rng.uniform(0.001, 0.02))
        if not self.nodes[node_id].answers:
            raise PeerUnreachable(node_id, "it does not respond")

    async def _cpu_times(self, node_id: str, task_ids: Sequence[str]) -> dict[str, CpuTime]:
        await trio.sleep(self.rng.uniform(0.001, 0.02))
        node = self.nodes[node_id]
        present = [task_id for task_id in task_ids if node.answers and task_id in node.containers]
        return self.load.read(self.fsm.state, present, trio.current_time())

    async def _last_lines(self, task: Task, count: int) -> Sequence[str]:
        await trio.lowlevel.checkpoint()
        return []

    async def open(self, config: OrchestratorConfig | None = None) -> None:
        for node in self.nodes.values():
            await self.propose(AddNode(node.id, node.facts))
            await node.start()
        deps = OrchestratorDeps(
            self_id="n0",
            fsm=self.fsm,
            proposer=self._proposer,
            raft=self.raft,
            members=self.gossip,
            ping=self._ping,
            cpu_times=self._cpu_times,
            last_lines=self._last_lines,
            open_secret=lambda state, key, version: b"",
            wall_s=self.wall_s,
        )
        await self.nursery.start(Orchestrator(deps, config).run)

    def problems(self) -> list[str]:
        """The differences between the actual and the wanted state."""
        state, wrong = self.fsm.state, []
        real = {(node.id, task_id) for node in self.nodes.values() for task_id in node.containers}
        kept = {(task.node_id, task.id) for task in state.tasks.values() if task.is_finished_job_attempt}
        wanted = {
            (task.node_id, task.id) for task in state.tasks.values() if task.wanted and not task.is_finished_job_attempt
        }
        wrong += [f"{task_id} runs on {node_id}, unwanted" for node_id, task_id in sorted(real - wanted - kept)]
        wrong += [f"{task_id} does not run on {node_id}" for node_id, task_id in sorted(wanted - real, key=str)]
        for app in state.apps.values():
            tasks = state.list_app_tasks(app.name)
            slots = [task.slot for task in tasks if task.wanted]
            if app.rollout or app.standby:
                wrong.append(f"{app.name} is being changed by {app.rollout or app.standby}")
            if len(slots) != app.spec.replicas or len(set(slots)) != len(slots):
                wrong.append(f"{app.name} has slots {slots}, wants {app.spec.replicas}")
            wrong += [f"{task.id} is outdated" for task in tasks if task.wanted and state.is_outdated(task)]
            wrong += [f"{task.id} does not serve" for task in tasks if task.wanted and not task.serving]
        wrong += [f"{move.task_id} is being moved to {move.node_id}" for move in state.moves.values() if move.under_way]
        wrong += self.duplicates
        wrong += [f"{run.id} goes on" for run in state.runs.values() if not run.status.finished]
        wrong += self._misplaced()
        # The alert of a failed rollout or run remains until the next one has succeeded.
        lasting = ("rollout-failed.", "job-failed.")
        alerts = [alert for alert in state.alerts.values() if not alert.id.startswith(lasting)]
        wrong += [f"alert: {alert.message}" for alert in alerts]
        wrong += [f"{node.id} is {node.status}" for node in state.nodes.values() if node.status is not NodeStatus.READY]
        return wrong

    def _misplaced(self) -> list[str]:
        """The global apps without exactly one replica on each node."""
        state, wrong = self.fsm.state, []
        nodes = sorted(node.id for node in state.nodes.values() if node.schedulable)
        for app in state.apps.values():
            where = sorted(str(task.node_id) for task in state.list_app_tasks(app.name) if task.wanted)
            if app.spec.is_global and where != nodes:
                wrong.append(f"{app.name} is on {where}, wants {nodes}")
        return wrong

    def overfull(self) -> list[str]:
        """The nodes on which tasks request more resources than overcommitment allows."""
        state, wrong = self.fsm.state, []
        for node in state.nodes.values():
            specs = [
                state.resolve_task_spec(task)
                for task in state.list_node_tasks(node.id)
                if not task.is_finished_job_attempt
            ]
            cpu = sum(spec.resources.cpu for spec in specs)
            memory = sum(spec.resources.memory_bytes for spec in specs)
            if cpu > node.facts.cpu_cores * 1.5 + 1e-6 or memory > node.facts.memory_bytes * 1.2:
                wrong.append(f"{node.id}: {cpu} cores, {memory} bytes")
        return wrong

    async def containers_reach(self, count: int) -> None:
        """Return as soon as `count` containers run."""
        while sum(len(node.containers) for node in self.nodes.values()) < count:
            await self.newer_than(self.version)

    async def wait_balanced(self, timeout_s: float = 600.0) -> None:
        """Wait until no task has been moved for a minute, in which every node and every check had its turn."""
        deadline_s = trio.current_time() + timeout_s
        while True:
            moved = len(self.moved)
            await trio.sleep(60)
            if len(self.moved) == moved:
                return
            assert trio.current_time() < deadline_s, "moving does not come to an end"

    async def settle(self, timeout_s: float = 400.0) -> None:
        """Wait until present have been no problems for 5 seconds."""
        deadline_s = trio.current_time() + timeout_s
        quiet_since_s = trio.current_time()
        while trio.current_time() < quiet_since_s + 5:
            if problems := self.problems():
                assert trio.current_time() < deadline_s, (problems, self.fsm.state.alerts)
                quiet_since_s = trio.current_time()
            await trio.sleep(0.5)
