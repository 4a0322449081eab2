"""Node metrics used by the scheduler: load and network distance.

They are spread by gossip and are not part of the replicated state.
"""

from collections.abc import Mapping
from typing import Any, Protocol

from msgspec import Struct


class Coordinate(Protocol):
    """A network coordinate (`membership.coordinates`)."""

    def distance_s(self, other: Any, /) -> float:
        """Return the estimated round-trip time to another coordinate, in seconds."""
        ...


class NodeLoadAndCoordinates(Struct, frozen=True, kw_only=True):
    """The metrics at one moment, by node id. Nodes without a metric are left out.

    Attributes:
        busy: the used fraction of the node's scarcest resource, 0 to 1.
        coordinates: the node's position in the network.
    """

    busy: Mapping[str, float] = {}
    coordinates: Mapping[str, Coordinate] = {}
