"""Exceptions raised when proposing a command to the cluster.

ConsensusError
├── Unavailable       there was no leader in time; the command was not applied, and can be repeated
│   └── StorageFull   there is no leader because the disk has no space for the log
└── OutcomeUnknown    the command may have been applied, or may be later; retry only with the same command id
"""


class ConsensusError(Exception):
    """Base class of proposal errors. A refused command is not an error: its outcome is a `Refusal`."""


class Unavailable(ConsensusError):
    """There was no leader. `retry_after_s` is a hint for the client."""

    def __init__(self, message: str, *, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class StorageFull(Unavailable):
    """The disk has no space for the Raft log. The cluster recovers automatically once space is freed."""


class OutcomeUnknown(ConsensusError):
    """The proposal timed out after the command was sent, so the command may or may not be applied."""
