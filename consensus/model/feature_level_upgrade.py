"""Records the log index at which the cluster reached each feature level."""

from msgspec import Struct


class Upgrade(Struct, frozen=True):
    """Identifies the log entry that raised the cluster's feature level.

    Specs with a revision below `index` were written by an earlier version. `level` is a string because it is the row's
    key.
    """

    level: str
    index: int
