"""The state of rolling reboots, which restart the cluster's machines one at a time.

The cluster stores at most one run: the current or the most recent one.
"""

from typing import Literal

from msgspec import Struct

RebootStatus = Literal["running", "completed", "failed", "cancelled"]
Stage = Literal["checking", "draining", "rebooting", "recovering"]


class NodeRebootProgress(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of one node's reboot. `since_s` is the Unix time at which the current stage began.

    Attributes:
        was_in_maintenance: whether the node was in maintenance mode before. This and `was_draining` are restored after
            the reboot.
        replicas: for each app with a replica on the node, how many replicas were serving before the drain.
        copies: for each volume with data on the node, how many complete copies it had before the drain, not counting
            the writer's.
        addresses: the floating addresses that the node was eligible to hold before the drain.
        boot: the machine's boot id before the reboot. The machine ignores a reboot request if its boot id differs.
        remaining: the `started_at_s` that each task staying on the node had before the reboot. While a task still
            reports that value, its status predates the reboot. `restart_count` cannot be used for this, because a
            reboot does not change it.
    """

    node_id: str
    stage: Stage = "checking"
    since_s: float
    was_in_maintenance: bool = False
    was_draining: bool = False
    replicas: dict[str, int] = {}
    copies: dict[str, int] = {}
    addresses: tuple[str, ...] = ()
    boot: str = ""
    remaining: dict[str, float | None] = {}


class RebootRun(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One rolling reboot of a list of nodes. Times are in Unix seconds.

    Attributes:
        node_ids: the nodes, in reboot order.
        accept_gap: whether a reboot may cause downtime for apps or floating addresses, or a loss of quorum.
        timeout_s: the time limit for each stage.
        step: the current step, or the last step once the run has ended.
        message: what the stage is waiting for, or why the run failed or was cancelled.
        cancelling: whether the run will end as soon as the machine that is currently rebooting is back.
    """

    id: str
    node_ids: tuple[str, ...]
    accept_gap: bool = False
    timeout_s: float
    step: NodeRebootProgress
    status: RebootStatus = "running"
    message: str = ""
    cancelling: bool = False
    started_at_s: float
    ended_at_s: float | None = None

    @property
    def rebooted_nodes(self) -> tuple[str, ...]:
        """The nodes that are confirmed to have come back with a new boot id."""
        return self.node_ids[: self.node_ids.index(self.step.node_id) + (self.step.stage == "recovering")]
