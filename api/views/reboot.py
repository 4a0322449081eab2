"""Reboots of machines: the order, its checks and its progress."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct, field

from consensus.encoding.timestamp import format_utc
from consensus.model.quantity import Duration, duration_s
from consensus.model.reboot import RebootStatus, Stage
from consensus.queries.reboots import find_reboot
from consensus.rights.reach import Reach
from consensus.store.state import State

_LONGEST_TIMEOUT_S = 7 * 86400.0


class RebootBody(Struct, frozen=True, forbid_unknown_fields=True):
    """An order to reboot machines, one at a time.

    Attributes:
        nodes: in the order of their reboots.
        all: every node, the leader last, in place of `nodes`.
        accept_gap: go on although apps, floating addresses or the quorum stop while a machine is down.
        dry_run: only check.
        timeout: how long each stage of a node may take: its drain, its reboot, and the return of apps and copies.
    """

    nodes: list[str] = field(default_factory=list)
    all: bool = False
    accept_gap: bool = False
    dry_run: bool = False
    timeout: Duration = "15m"

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the errors that the types cannot catch, as pairs of field and message."""
        if self.all == bool(self.nodes):
            yield "nodes", "expected either the ids of nodes, or `all`"
        if twice := [node_id for node_id, count in Counter(self.nodes).items() if count > 1]:
            yield "nodes", f"expected each node once, got {twice[0][:80]!r} twice"
        try:
            if not 1 <= duration_s(self.timeout) <= _LONGEST_TIMEOUT_S:
                yield "timeout", f"expected a duration from 1s to 168h, got {self.timeout!r}"
        except ValueError as error:
            yield "timeout", str(error)


class RebootPlan(Struct, frozen=True, kw_only=True):
    """The result of the checks before a reboot.

    Attributes:
        nodes: in the order of their reboots.
        problems: why the reboot cannot be done. Only a dry run lists any.
        gaps: what stops while a machine is down.
    """

    nodes: list[str]
    problems: list[str]
    gaps: list[str]


class RebootProgress(Struct, frozen=True, kw_only=True):
    """A rolling reboot of machines.

    Attributes:
        nodes: in the order of their reboots.
        rebooted: the nodes that are back from their reboot.
        node_id: the node whose turn it is, or at which the reboot has ended.
        message: what the stage waits for, or why the reboot has failed or was cancelled. It may name apps, and is
            empty without the permission to read all containers.
        cancelling: whether the reboot ends as soon as the node is back.
        timeout: how long each stage may take, in seconds.
    """

    id: str
    status: RebootStatus
    nodes: list[str]
    rebooted: list[str]
    node_id: str
    stage: Stage
    message: str
    accept_gap: bool
    cancelling: bool
    timeout: float
    started_at: str
    ended_at: str | None


class RebootState(Struct, frozen=True):
    """The current or the last reboot. `reboot` is null if the cluster has had none."""

    reboot: RebootProgress | None


def make_reboot_state(state: State, reach: Reach) -> RebootState:
    """Return the view of the reboot. `reach` has the namespaces whose containers the user may see."""
    run = find_reboot(state)
    if run is None:
        return RebootState(None)
    progress = RebootProgress(
        id=run.id,
        status=run.status,
        nodes=list(run.node_ids),
        rebooted=list(run.rebooted),
        node_id=run.step.node_id,
        stage=run.step.stage,
        message=run.message if reach.everywhere else "",
        accept_gap=run.accept_gap,
        cancelling=run.cancelling,
        timeout=run.timeout_s,
        started_at=format_utc(run.started_at_s),
        ended_at=None if run.ended_at_s is None else format_utc(run.ended_at_s),
    )
    return RebootState(progress)
