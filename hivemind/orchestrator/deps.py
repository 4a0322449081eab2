"""The dependencies that the daemon injects into the orchestrator."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from consensus import clock
from consensus.model.task import Task
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.orchestrator.membership_view import MemberSource
from hivemind.orchestrator.raft_view import RaftView
from runtime.engine.base import CpuTime

Ping = Callable[[str], Awaitable[None]]
"""Pings the node with this id over the peer channel, and returns when it responds. Raises `PeerError`."""
CpuTimes = Callable[[str, Sequence[str]], Awaitable[Mapping[str, CpuTime]]]
"""Reads the CPU counters of tasks on a node, by task id. Counters that cannot be read are left out."""

LastLines = Callable[[Task, int], Awaitable[Sequence[str]]]
"""Reads the given number of lines from the end of a task's log. Returns no lines if it cannot be read."""


@dataclass(frozen=True, kw_only=True)
class OrchestratorDeps:
    """What the orchestrator needs from the rest of the daemon.

    Attributes:
        self_id: this node's id.
        fsm: this node's replica of the state.
        proposer: submits to this node's Raft only, so that the plans of a deposed leader are not committed.
        open_secret: decrypts a secret, to find out which database a migration uses.
        wall_s: a function that returns the current Unix time.
    """

    self_id: str
    fsm: StateMachine
    proposer: Proposer
    raft: RaftView
    members: MemberSource
    ping: Ping
    cpu_times: CpuTimes
    last_lines: LastLines
    open_secret: OpenSecret
    wall_s: Callable[[], float] = clock.now_s
