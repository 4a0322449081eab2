"""The orchestrator's interface to gossip membership, which reports which nodes are alive."""

import enum
from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct

from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates


class MemberState(enum.Enum):
    """A member's state according to the SWIM failure detector."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class MemberView(Struct, frozen=True):
    """One member, as this node's gossip knows it.

    `boot_id` identifies the member's current daemon process. `restarting` means that this process announced a restart.
    """

    node_id: str
    state: MemberState
    boot_id: str = ""
    restarting: bool = False


class MemberSource(Protocol):
    """Membership, as this node sees it."""

    def get_member_views(self) -> Mapping[str, MemberView]:
        """Return all known members by node id, including this node."""
        ...

    def node_metrics(self) -> NodeLoadAndCoordinates:
        """Return the nodes' current load and network coordinates."""
        ...

    async def changed(self) -> None:
        """Wait until any member's gossip state changes."""
        ...
