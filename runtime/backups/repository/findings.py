"""The result of surveying a stack's objects in one incarnation, which each backup does after it has ended."""

from __future__ import annotations

from msgspec import Struct


class Findings(Struct, frozen=True, kw_only=True):
    """What listings, manifests, directory trees and recorded read errors show. File data is not downloaded.

    A store that is down produces a StoreError, never findings. Objects are named by their full location.

    Attributes:
        checked: the IDs of all recovery points that were surveyed, including the damaged ones.
        damaged: the missing, corrupt or unreadable objects of each point that cannot be restored completely, by its ID.
        orphans: the snapshots and other objects that have no manifest and were neither expired nor left by a failed
            backup, by their point ID, or by a snapshot's short ID if it belongs to no point. They are kept until
            `hivemind backup rm STACK ID` deletes them.
    """

    checked: frozenset[str] = frozenset()
    damaged: dict[str, tuple[str, ...]] = {}
    orphans: dict[str, tuple[str, ...]] = {}
