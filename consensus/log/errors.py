"""The errors of a proposal.

ConsensusError
├── Unavailable       there was no leader in time; the command was not applied, and can be repeated
│   └── StorageFull   there is no leader because the disk has no room for the log
└── OutcomeUnknown    the command may have been applied, or may be later; retry only with the same command id
"""

from __future__ import annotations


class ConsensusError(Exception):
    """Base of the errors of a proposal. A refused command is no error: its outcome is a Refusal."""


class Unavailable(ConsensusError):
    """There was no leader. `retry_after_s` is a hint for the client."""

    def __init__(self, message: str, *, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class StorageFull(Unavailable):
    """There is no room for the log on disk. The cluster recovers by itself once there is."""


class OutcomeUnknown(ConsensusError):
    """The deadline passed after the command was sent."""
