"""API structs for rolling reboots: the request, the preflight results and the progress."""

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct, field

from consensus.authorization.namespace_scope import NamespaceScope
from consensus.encoding.timestamp import format_utc
from consensus.model.rolling_reboot import RebootStatus, Stage
from consensus.model.sizes_and_durations import Duration, duration_s
from consensus.queries.operations.reboots import find_latest_reboot
from consensus.store.state import State

_MAX_TIMEOUT_S = 7 * 86400.0


class RebootBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to reboot machines, one at a time.

    Attributes:
        nodes: the node IDs, in reboot order.
        all: reboot every node, with the leader last. Use instead of `nodes`.
        accept_gap: proceed even if apps, floating IP addresses or the quorum would be unavailable while a machine is
            down.
        dry_run: only run the checks.
        timeout: the timeout for each stage on each node: the drain, the reboot, and the recovery of apps and volume
            replicas.
    """

    nodes: list[str] = field(default_factory=list)
    all: bool = False
    accept_gap: bool = False
    dry_run: bool = False
    timeout: Duration = "15m"

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield a (field, message) pair for each validation error that the field types cannot catch."""
        if self.all == bool(self.nodes):
            yield "nodes", "expected either the ids of nodes, or `all`"
        if twice := [node_id for node_id, count in Counter(self.nodes).items() if count > 1]:
            yield "nodes", f"expected each node once, got {twice[0][:80]!r} twice"
        try:
            if not 1 <= duration_s(self.timeout) <= _MAX_TIMEOUT_S:
                yield "timeout", f"expected a duration from 1s to 168h, got {self.timeout!r}"
        except ValueError as error:
            yield "timeout", str(error)


class RebootPlan(Struct, frozen=True, kw_only=True):
    """The result of the preflight checks for a rolling reboot.

    Attributes:
        nodes: the node IDs, in reboot order.
        problems: the reasons why the reboot cannot proceed. Only a dry run returns any.
        gaps: the expected downtime: what would be unavailable while a machine is down.
    """

    nodes: list[str]
    problems: list[str]
    gaps: list[str]


class RebootProgress(Struct, frozen=True, kw_only=True):
    """The progress of a rolling reboot.

    Attributes:
        nodes: the node IDs, in reboot order.
        rebooted: the nodes that have rebooted and come back.
        node_id: the current node, or the node at which the reboot ended.
        message: what the stage is waiting for, or why the reboot failed or was cancelled. It may name apps, so it is
            empty without permission to read all containers.
        cancelling: whether the reboot will end as soon as the current node is back.
        timeout: the timeout for each stage, in seconds.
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


def make_reboot_state_view(state: State, reach: NamespaceScope) -> RebootState:
    """Return the view of the reboot. `reach` is the set of the namespaces whose containers the user may see."""
    run = find_latest_reboot(state)
    if run is None:
        return RebootState(None)
    progress = RebootProgress(
        id=run.id,
        status=run.status,
        nodes=list(run.node_ids),
        rebooted=list(run.rebooted_nodes),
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
