"""The result of the integrity check of a stack's objects in the backup repository, which follows each backup."""

from msgspec import Struct


class IntegrityFindings(Struct, frozen=True, kw_only=True):
    """The damage and orphans found from listings, manifests, directory trees and recorded read errors.

    File data is not downloaded. A store that is down causes a StoreError, never findings. Objects are named by their
    full location.

    Attributes:
        checked: the IDs of all recovery points that were checked, including the damaged ones.
        damaged: the missing, corrupt or unreadable objects of each point that cannot be fully restored, by point ID.
        orphans: the snapshots and other objects that have no manifest, and were neither expired nor left by a failed
            backup. They are keyed by point ID, or by a snapshot's short ID if it belongs to no point. They are kept
            until `hivemind backup rm STACK ID` deletes them.
    """

    checked: frozenset[str] = frozenset()
    damaged: dict[str, tuple[str, ...]] = {}
    orphans: dict[str, tuple[str, ...]] = {}
