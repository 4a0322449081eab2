"""The names of the markers that pin and unpin a recovery point. They are stored beside its manifest.

Each change adds a marker with the next number, and the highest one counts. So a key that can neither delete nor
overwrite is enough for both.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

_NAME = re.compile(r"(?P<manifest>.+)\.(?P<action>pin|unpin)-(?P<number>[1-9][0-9]{0,17})")


class Marker(NamedTuple):
    """Of two concurrent changes with the same number, the pin sorts last."""

    number: int
    is_pin: bool
    manifest: str

    @property
    def name(self) -> str:
        return f"{self.manifest}.{'pin' if self.is_pin else 'unpin'}-{self.number}"


def map_markers(names: Iterable[str]) -> dict[str, list[Marker]]:
    """Return the markers among the objects of a folder by their manifest, the newest first."""
    markers: dict[str, list[Marker]] = defaultdict(list)
    for match in filter(None, map(_NAME.fullmatch, names)):
        markers[match["manifest"]].append(Marker(int(match["number"]), match["action"] == "pin", match["manifest"]))
    return {manifest: sorted(own, reverse=True) for manifest, own in markers.items()}
