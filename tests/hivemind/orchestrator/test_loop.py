"""Tests that the orchestrator loop acts only on an up-to-date leader and retries failed steps."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from consensus import commands as c
from consensus.apply.app import MAX_TASKS_PER_COMMAND
from consensus.log.errors import OutcomeUnknown, Unavailable
from consensus.model.task import Task
from consensus.raft.errors import BarrierFailed, ChangeRefused
from consensus.replica.proposer import CommittedCommand
from hivemind.orchestrator.batches import TASKS_PER_COMMAND
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import OrchestratorDeps
from hivemind.orchestrator.loop import Orchestrator
from hivemind.orchestrator.membership_view import MemberState, MemberView
from runtime.engine.base import CpuTime
from tests.consensus.making import Feed, spec
from tests.sim.orchestrator_world import Gossip, Leadership


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


class RecordingProposer:
    """A proposer that records commands, and fails or hangs on demand."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.proposed: list[c.AnyCommand] = []
        self.errors: list[Exception] = []
        self.delay_s = 0.0

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        self.proposed.append(command)
        await trio.sleep(self.delay_s)
        if self.errors:
            raise self.errors.pop(0)
        outcome = self.feed(command)
        return CommittedCommand(self.feed.fsm.index, outcome)


class Raft(Leadership):
    """A RaftView whose leadership, barrier and applied index are set by the test."""

    def __init__(self) -> None:
        super().__init__()
        self.elected = trio.Event()
        self.applied = trio.Event()
        self.barrier_failures = 0
        self.refusals = 0

    async def wait_until_leader(self) -> int:
        await self.elected.wait()
        return self.term

    async def read_barrier(self, *, timeout_s: float) -> int:
        await trio.lowlevel.checkpoint()
        if self.barrier_failures:
            self.barrier_failures -= 1
            raise BarrierFailed("no quorum")
        return 7

    async def wait_applied(self, index: int) -> None:
        assert index == 7
        await self.applied.wait()

    async def add_voter(self, node_id: str, *, timeout_s: float) -> None:
        if self.refusals:
            self.refusals -= 1
            raise ChangeRefused("another change is under way")
        await super().add_voter(node_id, timeout_s=timeout_s)


class Stage:
    def __init__(self, nodes: int) -> None:
        self.feed = Feed()
        self.names = self.feed.add_nodes(nodes)
        self.door = RecordingProposer(self.feed)
        self.raft = Raft()
        self.raft.voters = ("n1",)
        self.gossip = Gossip()
        for name in self.names:
            self.gossip.set_view(MemberView(name, MemberState.ALIVE, f"{name}-1"))
        self.pings: list[str] = []
        self.ping_hangs = False

    async def ping(self, node_id: str) -> None:
        self.pings.append(node_id)
        if self.ping_hangs:
            await trio.sleep_forever()

    async def cpu_times(self, node_id: str, task_ids: Sequence[str]) -> dict[str, CpuTime]:
        await trio.lowlevel.checkpoint()
        return {}

    async def last_lines(self, task: Task, count: int) -> list[str]:
        await trio.lowlevel.checkpoint()
        return [f"{task.id} says why"]

    def lead(self) -> None:
        self.raft.applied.set()
        self.raft.elected.set()

    def unplaced(self) -> int:
        return len(self.feed.state.unplaced_task_ids)


@asynccontextmanager
async def run_orchestrator(nodes: int = 3) -> AsyncIterator[Stage]:
    stage = Stage(nodes)
    deps = OrchestratorDeps(
        self_id="n1",
        fsm=stage.feed.fsm,
        proposer=stage.door,
        raft=stage.raft,
        members=stage.gossip,
        ping=stage.ping,
        cpu_times=stage.cpu_times,
        last_lines=stage.last_lines,
        open_secret=lambda state, key, version: b"",
        wall_s=lambda: 1000.0 + stage.feed.fsm.index,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(Orchestrator(deps, OrchestratorConfig()).run)
        yield stage
        nursery.cancel_scope.cancel()


async def test_the_leader_plans_only_after_its_replica_has_caught_up(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """With an old state it would place tasks that its predecessor has placed already."""
    async with run_orchestrator() as stage:
        stage.feed.accepted(c.DeployApp(spec("web", 3)))
        await trio.sleep(60)
        assert not stage.door.proposed
        stage.raft.barrier_failures = 2
        stage.raft.elected.set()
        await trio.sleep(60)
        assert not stage.door.proposed
        stage.raft.applied.set()
        await trio.sleep(1)
        assert stage.unplaced() == 0
        assert len(stage.door.proposed) == 1


async def test_changes_at_the_same_time_share_a_plan(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator() as stage:
        stage.lead()
        await trio.sleep(1)
        for number in range(10):
            stage.feed.accepted(c.DeployApp(spec(f"app{number}", 3)))
            await trio.lowlevel.checkpoint()
        await trio.sleep(1)
        sizes = [len(cmd.placements) for cmd in stage.door.proposed if isinstance(cmd, c.PlaceTasks)]
        assert sum(sizes) == 30
        assert len(sizes) <= 2


async def test_a_deposed_leaders_round_is_cancelled(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator() as stage:
        stage.lead()
        await trio.sleep(1)
        stage.door.delay_s = 5.0
        stage.feed.accepted(c.DeployApp(spec("web", 1200)))
        await trio.sleep(6)
        stage.raft.elected = trio.Event()
        stage.raft.new_term()
        proposed = len(stage.door.proposed)
        await trio.sleep(60)
        assert len(stage.door.proposed) == proposed == 2
        made = MAX_TASKS_PER_COMMAND + TASKS_PER_COMMAND
        assert stage.unplaced() == made, "those of the entry that deploys, and of the first that was proposed"
        stage.raft.elected.set()
        await trio.sleep(120)
        assert stage.unplaced() == 0


@pytest.mark.parametrize("error", [Unavailable("no leader"), OutcomeUnknown("who knows")])
async def test_a_failed_proposal_is_replanned(error: Exception, autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator() as stage:
        stage.door.errors = [error, error]
        stage.feed.accepted(c.DeployApp(spec("web", 3)), c.CreateTasks("web", [4]))
        stage.lead()
        await trio.sleep(5)
        assert stage.unplaced() == 0
        assert len(stage.feed.tasks()) == 3


@pytest.mark.slow
async def test_an_idle_leader_does_nothing(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator() as stage:
        stage.feed.accepted(c.DeployApp(spec("web", 3)))
        stage.lead()
        await trio.sleep(20)
        assert stage.unplaced() == 0
        proposed, index = len(stage.door.proposed), stage.feed.fsm.index
        start_s = trio.current_time()
        await trio.sleep(24 * 3600)
        assert trio.current_time() - start_s >= 24 * 3600
        assert (len(stage.door.proposed), stage.feed.fsm.index) == (proposed, index)
        assert not stage.pings


async def test_a_suspected_node_that_answers_pings_stays_ready(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator(4) as stage:
        stage.lead()
        await trio.sleep(20)
        before = len(stage.door.proposed)
        stage.gossip.set_view(MemberView("n3", MemberState.DEAD, "n3-1"))
        await trio.sleep(30)
        assert set(stage.pings) == {"n3"}
        assert len(stage.door.proposed) == before
        stage.gossip.set_view(MemberView("n3", MemberState.ALIVE, "n3-1"))
        await trio.sleep(1)
        asked = len(stage.pings)
        await trio.sleep(30)
        assert len(stage.pings) == asked


async def test_a_node_whose_channel_hangs_is_lost_in_two_seconds(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator(4) as stage:
        stage.lead()
        await trio.sleep(20)
        stage.ping_hangs = True
        stage.gossip.set_view(MemberView("n3", MemberState.SUSPECT, "n3-1"))
        await trio.sleep(1.9)
        assert stage.feed.state.nodes["n3"].status.value == "ready"
        await trio.sleep(0.2)
        assert stage.feed.state.nodes["n3"].status.value == "lost"


async def test_entries_in_a_stable_cluster_skip_the_liveness_check_and_hide_no_change(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write(stage: Stage, seconds: float) -> None:
        for _ in range(round(seconds / 0.05)):
            stage.feed.accepted(c.DeployApp(spec(f"app{stage.feed.fsm.index}", 0)))
            await trio.sleep(0.05)

    async with run_orchestrator(4) as stage:
        stage.lead()
        await trio.sleep(20)
        looks, views = list[None](), stage.gossip.get_member_views
        monkeypatch.setattr(stage.gossip, "get_member_views", lambda: looks.append(None) or views())
        await write(stage, 2.0)
        assert len(looks) <= 3
        stage.feed.accepted(c.SetMaintenance("n1", enable=True))
        looks.clear()
        await write(stage, 0.05)
        assert looks
        stage.feed.accepted(c.SetMaintenance("n1", enable=False))
        await write(stage, 0.5)
        stage.ping_hangs = True
        stage.gossip.set_view(MemberView("n4", MemberState.SUSPECT, "n4-1"))
        await write(stage, 1.9)
        assert stage.feed.state.nodes["n4"].status.value == "ready"
        await write(stage, 0.2)
        assert stage.feed.state.nodes["n4"].status.value == "lost"


async def test_a_rejected_voter_change_is_retried(autojump_clock: trio.testing.MockClock) -> None:
    async with run_orchestrator(3) as stage:
        stage.raft.refusals = 2
        stage.lead()
        await trio.sleep(10)
        assert stage.raft.voters == ("n1", "n2", "n3")
        assert stage.raft.changes == ["+n2", "+n3"]


async def test_a_rejected_plan_is_retried_after_a_delay(autojump_clock: trio.testing.MockClock) -> None:
    """Without `retry_pause_s`, a plan that is always refused would fill the log."""
    async with run_orchestrator(3) as stage:
        stage.lead()
        await trio.sleep(20)
        refused = c.ScaleApp("none", 1)
        stage.door.feed = _Refusing(stage.feed, refused)
        stage.feed.accepted(c.DeployApp(spec("web", 3)))
        before = len(stage.door.proposed)
        await trio.sleep(10)
        assert 10 <= len(stage.door.proposed) - before <= 60


class _Refusing(Feed):
    """Applies a command that is refused in place of each proposed one."""

    def __init__(self, feed: Feed, refused: c.AnyCommand) -> None:
        super().__init__(feed.fsm, session="refusing")
        self._refused = refused

    def __call__(self, command: c.AnyCommand) -> object:  # type: ignore[override]
        return super().__call__(self._refused)


@pytest.mark.slow
async def test_a_large_batch_is_planned_in_a_thread_without_blocking_the_loop() -> None:
    """Uses the real clock, because an autojump clock advances while a thread runs."""
    async with run_orchestrator(50) as stage:
        stage.lead()
        await trio.testing.wait_all_tasks_blocked()
        stage.feed.accepted(c.DeployApp(spec("web", 4000)))
        with trio.fail_after(20):
            while stage.unplaced():
                await stage.feed.fsm.watch.wait_past_index(stage.feed.fsm.index)
        assert max(len(ids) for ids in stage.feed.state.task_ids_by_node.values()) == 80
