"""Reboots of machines, one at a time. The cluster has at most one run: the present or the last."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

RebootStatus = Literal["running", "completed", "failed", "cancelled"]
Stage = Literal["checking", "draining", "rebooting", "recovering"]


class RebootStep(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How far the reboot of one node is. `since_s` is the Unix time at which its stage began.

    Attributes:
        was_in_maintenance: together with `was_draining`, the availability that the node gets back.
        replicas: by app with a replica on the node, how many served before the drain.
        copies: by volume with data on the node, how many complete copies it had beside the writer before the drain.
        addresses: the floating addresses that the node could hold before the drain.
        boot: the boot of the machine that is to end. The machine obeys no order for another boot.
        remaining: the `started_at_s` of each task that stayed on the node. Until it changes, the task's status is from
            before the reboot. `restart_count` would not tell, since a reboot leaves it as it is.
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
    """One order to reboot nodes. Times are in Unix seconds.

    Attributes:
        node_ids: in the order of their reboots.
        accept_gap: whether a reboot may stop apps, addresses or the quorum.
        timeout_s: the longest time of each stage.
        step: the present step; after the end, the last one.
        message: what the stage waits for; after the end, why the run has failed or was cancelled.
        cancelling: whether the run ends as soon as the machine that reboots is back.
    """

    id: str
    node_ids: tuple[str, ...]
    accept_gap: bool = False
    timeout_s: float
    step: RebootStep
    status: RebootStatus = "running"
    message: str = ""
    cancelling: bool = False
    started_at_s: float
    ended_at_s: float | None = None

    @property
    def rebooted(self) -> tuple[str, ...]:
        """The nodes that were seen to be back with a new boot."""
        return self.node_ids[: self.node_ids.index(self.step.node_id) + (self.step.stage == "recovering")]
