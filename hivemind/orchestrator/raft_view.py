"""The orchestrator's interface to the local Raft node."""

from typing import Protocol


class RaftView(Protocol):
    """The Raft operations that the orchestrator uses. All errors are `consensus.raft.errors.RaftError`."""

    @property
    def voters(self) -> tuple[str, ...]: ...

    async def wait_until_leader(self) -> int:
        """Wait until this node is the leader. Returns the term."""
        ...

    async def deposed(self, term: int) -> None:
        """Wait until this node is no longer the leader of `term`."""
        ...

    async def read_barrier(self, *, timeout_s: float) -> int:
        """Wait until an entry of this node's term is committed.

        Return a log index that comes after all entries of earlier terms.
        """
        ...

    async def wait_applied(self, index: int) -> None: ...

    def caught_up(self, node_id: str) -> bool:
        """Whether the node has nearly all of the log."""
        ...

    async def add_voter(self, node_id: str, *, timeout_s: float) -> None: ...

    async def remove_voter(self, node_id: str, *, timeout_s: float) -> None: ...

    async def transfer_leadership(self, heir: str, *, timeout_s: float) -> None: ...
