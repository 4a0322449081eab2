"""Test data for the replicated state: a cluster, node facts, specs, and a state machine that applies commands."""

from typing import Any

from msgspec.structs import replace

from consensus.commands import AddNode, AnyCommand, FoundCluster, ReportTasks, StartNode, TaskReport
from consensus.log.entry import CommandId, Entry, encode
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.cluster import Cluster
from consensus.model.container_resources import Resources
from consensus.model.node import NodeFacts
from consensus.model.request_origin import Origin
from consensus.model.task import Health, Task, TaskState, TaskStatus
from consensus.model.user import Role, User
from consensus.outcomes import AnyOutcome, Refusal
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State

CLUSTER = Cluster(
    id="c1",
    epoch="e1",
    created_at_s=1.0,
    ca_certificate_pem=b"pem",
    ca_key_sealed=b"key",
    token_key_sealed=b"token",
    join_secret_hash="hash",
    join_secret_sealed=b"secret",
    feature_level=LEVEL,
)
ADMIN = User(id="u1", username="admin", password_hash="argon", role=Role.ADMIN, created_at_s=1.0)


def facts(
    number: int = 1,
    *,
    cpu: float = 4.0,
    memory_gib: float = 8.0,
    feature_level: int = LEVEL,
    engine: str = "",
    **labels: str,
) -> NodeFacts:
    return NodeFacts(
        address=f"10.0.{number // 250}.{number % 250 + 1}",
        api_port=4483,
        peer_port=7946,
        cpu_cores=cpu,
        memory_bytes=int(memory_gib * (1 << 30)),
        architecture="x86_64",
        labels=labels,
        feature_level=feature_level,
        engine=engine,
    )


def spec(name: str = "web", replicas: int = 1, *, cpu: float = 0.0, memory: str | int = 0, **more: Any) -> AppSpec:
    return AppSpec(name=name, image="busybox", replicas=replicas, resources=Resources(cpu=cpu, memory=memory), **more)


def running(restart_count: int = 0, health: Health = Health.HEALTHY) -> TaskStatus:
    return TaskStatus(state=TaskState.RUNNING, health=health, engine_id="e", restart_count=restart_count)


class Feed:
    """Applies commands to a state machine, each as a log entry one second after the previous one.

    Without `fsm`, the first entry founds `CLUSTER` at the feature level `level`, with the fields in `of_cluster`.
    `origin`: the user's request that all commands come from; by default they are the leader's.
    """

    def __init__(
        self,
        fsm: StateMachine | None = None,
        *,
        level: int = LEVEL,
        session: str = "test",
        origin: Origin | None = None,
        **of_cluster: Any,
    ) -> None:
        self.origin = origin
        self.fsm = fsm or StateMachine()
        self.session = session
        self.number = 0
        self.entries: list[bytes] = []
        if fsm is None:
            # At time 0, so that the log is not ahead of any test's clock.
            self(FoundCluster(replace(CLUSTER, feature_level=level, **of_cluster), ADMIN), time_s=0.0)

    @property
    def state(self) -> State:
        return self.fsm.state

    def __call__(self, command: AnyCommand, *, time_s: float | None = None) -> AnyOutcome:
        """Apply one command. `time_s`: the proposer's clock, if it differs from the default."""
        self.number += 1
        time_s = 1000.0 + self.fsm.index if time_s is None else time_s
        pieces = encode(
            Entry(id=CommandId(self.session, self.number), time_s=time_s, command=command, origin=self.origin)
        )
        outcome: Any = None
        for piece in pieces:
            self.entries.append(piece)
            outcome = self.fsm.apply(self.fsm.index + 1, piece)
        assert self.fsm.fault is None, self.fsm.fault
        return outcome

    def accepted(self, *commands: AnyCommand) -> AnyOutcome:
        """Apply all commands, none of which may be refused; return the last outcome."""
        outcome: Any = None
        for command in commands:
            outcome = self(command)
            assert not isinstance(outcome, Refusal), (command, outcome)
        return outcome

    def add_nodes(self, count: int, **of_facts: Any) -> list[str]:
        """Add ready nodes n1, n2, …, and return their names."""
        names = [f"n{i}" for i in range(1, count + 1)]
        for i, name in enumerate(names, 1):
            about = facts(i, **of_facts)
            self.accepted(AddNode(name, about), StartNode(name, boot_id=f"{name}-1", facts=about))
        return names

    def tasks(self, app: str = "web") -> list[Task]:
        return self.state.list_app_tasks(app)

    def report(self, status: TaskStatus, *task_ids: str) -> AnyOutcome:
        """Report `status` for placed tasks, as the agents of their nodes would."""
        outcome: Any = None
        for task_id in task_ids:
            node_id = self.state.tasks[task_id].node_id
            assert node_id is not None, f"{task_id} is not placed"
            outcome = self(ReportTasks(node_id, [TaskReport(task_id, status)]))
        return outcome


def founded_machine(level: int = LEVEL, **of_cluster: Any) -> StateMachine:
    """Return the state machine of a new cluster. One without a cluster would be at feature level 1."""
    return Feed(level=level, session="founder", **of_cluster).fsm
