"""A cluster's state without a cluster: one state machine, to which commands are applied at once."""

import trio

from consensus.commands import (
    AddNode,
    AnyCommand,
    CreateTasks,
    DeployApp,
    Placement,
    PlaceTasks,
    RemoveTasks,
    StartNode,
)
from consensus.log.errors import Unavailable
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.node import NodeFacts
from consensus.model.task import Task, TaskState
from consensus.outcomes import Deployed, Refusal
from consensus.replica.proposer import CommittedCommand, RaftlessTestProposer
from runtime.agent import Agent
from runtime.agent_config import AgentConfig
from tests.consensus.making import founded_machine
from tests.runtime.factories import make_agent
from tests.runtime.fake_engine import FakeEngine

NODE = "n1"
CLUSTER = "cluster-1"
FACTS = NodeFacts(address="127.0.0.1", api_port=1, peer_port=2, architecture="x86_64", feature_level=LEVEL)


class LocalCluster:
    """`proposed` are all commands of the agent. While `unavailable` is set, its proposals fail."""

    def __init__(self, session: str = "local", *, level: int = LEVEL) -> None:
        self.fsm = founded_machine(level, id=CLUSTER)
        self.proposed: list[AnyCommand] = []
        self.unavailable = False
        self._proposer = RaftlessTestProposer(self.fsm, now_s=trio.current_time, session=session)
        self.caught_up_now = trio.Event()
        self.caught_up_now.set()

    async def propose(self, command: AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        """Implements `Proposer` for the agent."""
        if self.unavailable:
            await trio.sleep(1.0)
            raise Unavailable("no leader")
        self.proposed.append(command)
        return await self._proposer.propose(command)

    async def caught_up(self) -> None:
        await self.caught_up_now.wait()

    async def do(self, command: AnyCommand) -> object:
        committed = await self._proposer.propose(command)
        assert not isinstance(committed.outcome, Refusal), committed.outcome
        return committed.outcome

    def learn_from(self, other: LocalCluster) -> None:
        """Install a snapshot of `other`, and continue its command numbers."""
        self.fsm.restore(other.fsm.freeze()())
        self._proposer = RaftlessTestProposer(self.fsm, now_s=trio.current_time, session=other._proposer._session)
        self._proposer._number = other._proposer._number

    async def add_node(self, node_id: str = NODE) -> None:
        await self.do(AddNode(node_id=node_id, facts=FACTS))
        await self.do(StartNode(node_id=node_id, boot_id="b1", facts=FACTS))

    async def deploy(self, spec: AppSpec, node_id: str = NODE) -> list[str]:
        """Deploy `spec` with all its tasks on one node, and return their ids."""
        outcome = await self.do(DeployApp(spec=spec))
        assert isinstance(outcome, Deployed)
        await self.do(PlaceTasks(placements=[Placement(task_id, node_id) for task_id in outcome.task_ids]))
        return outcome.task_ids

    async def place_all(self, node_id: str = NODE) -> None:
        """Place all tasks that have no node yet."""
        await self.do(PlaceTasks([Placement(task_id, node_id) for task_id in self.fsm.state.unplaced_task_ids]))

    async def replace(self, task_id: str, *, retire: bool) -> None:
        """Create the successor of an outdated replica; with `retire`, the replica is stopped at the same time."""
        task = self.task(task_id)
        if retire:
            await self.do(RemoveTasks([task_id]))
        await self.do(CreateTasks(task.app, [task.slot]))
        await self.place_all()

    def task(self, task_id: str) -> Task:
        return self.fsm.state.tasks[task_id]

    def in_state(self, state: TaskState) -> list[Task]:
        return [task for task in self.fsm.state.tasks.values() if task.status.state is state]

    def agent(self, engine: FakeEngine, config: AgentConfig | None = None, node_id: str = NODE) -> Agent:
        return make_agent(
            node_id=node_id,
            cluster_id=CLUSTER,
            fsm=self.fsm,
            proposer=self,
            engine=engine,
            caught_up=self.caught_up,
            config=config,
            now_s=trio.current_time,
            facts=FACTS,
        )
