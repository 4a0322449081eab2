"""Marker objects that pin a recovery point (stack backup) against deletion, or unpin it.

The markers are stored next to the point's manifest.

Each change adds a marker with the next number, and the highest number wins. Both actions therefore work with
credentials that can neither delete nor overwrite.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

_NAME = re.compile(r"(?P<manifest>.+)\.(?P<action>pin|unpin)-(?P<number>[1-9][0-9]{0,17})")


class PinMarker(NamedTuple):
    """A pin or unpin marker. If two concurrent markers have the same number, the pin sorts last and wins."""

    number: int
    is_pin: bool
    manifest: str

    @property
    def name(self) -> str:
        return f"{self.manifest}.{'pin' if self.is_pin else 'unpin'}-{self.number}"


def group_markers_by_manifest(names: Iterable[str]) -> dict[str, list[PinMarker]]:
    """Group the markers among a folder's object names by manifest, newest first."""
    markers: dict[str, list[PinMarker]] = defaultdict(list)
    for match in filter(None, map(_NAME.fullmatch, names)):
        markers[match["manifest"]].append(PinMarker(int(match["number"]), match["action"] == "pin", match["manifest"]))
    return {manifest: sorted(own, reverse=True) for manifest, own in markers.items()}
