"""Upgrades: when the cluster has reached a feature level."""

from __future__ import annotations

from msgspec import Struct


class Upgrade(Struct, frozen=True):
    """The log entry that raised the feature level. Specs with a revision below `index` are from an earlier version.

    `level` is the number of the level as text, because it is the key of the row.
    """

    level: str
    index: int
