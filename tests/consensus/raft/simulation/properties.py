"""The safety properties in the Raft paper's figure 3, checked after every step at a constant cost."""

import zlib
from typing import TYPE_CHECKING

from consensus.raft.log_record import Entry

if TYPE_CHECKING:
    from tests.consensus.raft.simulation.world import SimulatedNode


class Violation(AssertionError):
    pass


def require(true: bool, what: str) -> None:
    if not true:
        raise Violation(what)


class Properties:
    """Everything that any node has ever shown."""

    def __init__(self) -> None:
        self.leaders: dict[int, str] = {}
        self.votes: dict[tuple[str, int], str] = {}
        self.entries: dict[tuple[int, int], tuple[bytes, int]] = {}
        self.committed: list[int] = [0, 0]
        """Terms by index, from 1."""
        self.commands: dict[int, bytes] = {}
        self.digests: dict[int, int] = {1: 0}
        self.terms: dict[str, int] = {}

    def voted(self, voter: str, term: int, candidate: str) -> None:
        """One vote a term, over every crash."""
        first = self.votes.setdefault((voter, term), candidate)
        require(first == candidate, f"{voter} voted for {first} and {candidate} in term {term}")

    def added(self, node: str, previous: Entry, entry: Entry) -> None:
        """Log matching: what (index, term) names is the same everywhere, and so is what comes before it."""
        known = self.entries.setdefault((entry.index, entry.term), (entry.command, previous.term))
        require(known == (entry.command, previous.term), f"entry {entry.index} of term {entry.term} differs at {node}")
        require(entry.index == previous.index + 1, f"{node} has entry {entry.index} after {previous.index}")

    def cut(self, node: SimulatedNode, last_index: int) -> None:
        """Leader append-only. No node cuts an entry that it knows to be committed."""
        require(not node.core.is_leader(), f"{node.name} leads and cuts its log")
        require(last_index >= node.core.commit_index, f"{node.name} cuts committed entries after {last_index}")

    def applied(self, node: str, index: int, command: bytes, digest: int) -> int:
        """State machine safety: the same commands in the same order. Returns the digest after it."""
        require(self.commands.setdefault(index, command) == command, f"{node} applied another entry {index}")
        after = zlib.crc32(command, zlib.crc32(b"%d" % index, digest))
        require(self.digests.setdefault(index, after) == after, f"the state of {node} at {index} differs")
        return after

    def check_once(self, node: SimulatedNode) -> None:
        """After every step of a node."""
        core, journal = node.core, node.core.journal
        term = core.term
        require(term >= self.terms.get(node.name, 0), f"{node.name} forgot term {self.terms.get(node.name)}")
        commit = core.commit_index
        require(commit <= journal.last.index, f"{node.name} committed {commit} beyond its log")
        require(core.last_applied <= commit, f"{node.name} applied beyond its commit index")
        for index in range(max(len(self.committed), journal.first.index), commit + 1):
            require(
                index == len(self.committed), f"{node.name} committed {index} before anybody had {len(self.committed)}"
            )
            self.committed.append(journal.entry_at(index).term)
        for index in range(max(node.looked_at, journal.first.index), commit + 1):
            require(
                journal.entry_at(index).term == self.committed[index], f"{node.name} committed another entry {index}"
            )
        node.looked_at = max(node.looked_at, commit)
        if core.is_leader() and self.leaders.get(term) != node.name:
            first = self.leaders.setdefault(term, node.name)
            require(first == node.name, f"{first} and {node.name} lead in term {term}")
            self._complete(node)

    def _complete(self, node: SimulatedNode) -> None:
        """Leader completeness: an elected leader has all entries that were ever committed."""
        journal = node.core.journal
        require(journal.last.index >= len(self.committed) - 1, f"{node.name} leads and lacks committed entries")
        for index in range(journal.first.index, len(self.committed)):
            require(
                journal.entry_at(index).term == self.committed[index], f"{node.name} leads with another entry {index}"
            )
