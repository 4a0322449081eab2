"""Read-only status of a Raft node: leadership, indexes, connectivity and metrics."""

from typing import Literal

import msgspec

from consensus.raft.pysyncobj_types import Node

from .config import RaftConfig
from .core import Core
from .metrics import Histogram, RaftMetrics


class LeadershipStatus(msgspec.Struct, frozen=True):
    """The leader, the term and the voters, as far as this node knows."""

    leader_id: str | None
    is_leader: bool
    term: int
    role: Literal["voter", "learner"]
    voters: tuple[str, ...]


NO_LEADERSHIP = LeadershipStatus(None, False, 0, "learner", ())


class RaftNodeStatus:
    """Base class of `RaftNode` with its read-only accessors."""

    node_id: str
    _config: RaftConfig

    def __init__(self) -> None:
        self._core: Core | None = None
        self._leadership = NO_LEADERSHIP
        self._proposals = self._proposals_failed = 0
        self._commit_latency = Histogram()

    @property
    def leadership(self) -> LeadershipStatus:
        """Leader, term, role and voters as one value; see `wait_leadership_change`."""
        return self._leadership

    @property
    def leader_id(self) -> str | None:
        """The leader as far as this node knows; None while there is none."""
        return self._leadership.leader_id

    @property
    def is_leader(self) -> bool:
        return self._leadership.is_leader

    @property
    def term(self) -> int:
        return self._leadership.term

    @property
    def role(self) -> Literal["voter", "learner"]:
        """This node's role in the newest committed voter set."""
        return self._leadership.role

    @property
    def voters(self) -> tuple[str, ...]:
        """The newest committed voter set, sorted."""
        return self._leadership.voters

    @property
    def commit_index(self) -> int:
        return 0 if self._core is None else self._core.commit_index

    @property
    def applied_index(self) -> int:
        return 0 if self._core is None else self._core.last_applied

    @property
    def applied_position(self) -> tuple[int, int]:
        """The term and the index of the last applied entry."""
        index = self.applied_index
        return 0 if self._core is None else self._core.journal.entry_at(index).term, index

    @property
    def is_state_from_before_join(self) -> bool:
        """Whether this node is still replaying the entries from before it joined."""
        return self._core is not None and self._core.predates_admission(self.applied_index)

    @property
    def last_leader_contact_s(self) -> float:
        """Seconds since the last contact with the leader: 0 on the leader, infinite while the node is stopped."""
        if self._core is None:
            return float("inf")
        return 0.0 if self._core.is_leader() else self._core.leader_contact_age_s

    @property
    def flush_duration_s(self) -> float:
        """The duration of the last log flush, or of the current one if that is longer."""
        return 0.0 if self._core is None else self._core.durability.flush_s

    def find_relay(self, node_id: str) -> str | None:
        """Return the voter that relays to `node_id`, or None if the link is direct or there is no route."""
        return None if self._core is None else self._core.transport.relays.by_target.get(node_id)

    def list_unreachable_voters(self) -> list[str]:
        """Return the other voters that this node cannot reach, either directly or through a relay."""
        core = self._core
        if core is None:
            return []
        return sorted(set(core.voter_history.latest) - core.transport.list_reachable_voters() - {self.node_id})

    def list_broken_links(self) -> set[tuple[str, str]]:
        """Return the (source, target) pairs of responsive nodes that cannot connect. Known only on the leader."""
        return set() if self._core is None else self._core.list_broken_links()

    def is_node_responsive(self, node_id: str) -> bool:
        """Return whether this node is the leader and `node_id` responds to it, directly or through a relay."""
        core = self._core
        return core is not None and core.is_leader() and (node_id == self.node_id or core.answers(Node(node_id)))

    def metrics(self) -> RaftMetrics | None:
        """Return the node's metrics, or None while it is not running."""
        core = self._core
        if core is None:
            return None
        return RaftMetrics(
            elections=core.elections,
            proposals=self._proposals,
            proposals_failed=self._proposals_failed,
            commit_latency=self._commit_latency.freeze(),
            sync_latency=core.durability.latency.freeze(),
            journal_bytes=core.journal.size_bytes,
            journal_entries=len(core.journal),
            journal_segments=core.journal.segment_count,
            snapshot_index=core.snapshots.index,
            snapshot_bytes=core.snapshots.size_bytes,
            snapshot_write_s=core.snapshots.write_s,
            follower_lag_entries=core.follower_lags(),
            storage_full=core.storage_full,
        )

    def pop_nodes_with_reverted_log(self) -> dict[str, str]:
        """Return and clear the nodes whose log was found to have reverted to an earlier state, with the evidence."""
        if self._core is None:
            return {}
        found, self._core.reversions = self._core.reversions, {}
        return found

    def pop_diverged_followers(self) -> dict[str, int]:
        """Return and clear the followers with committed entries that this leader lacks, each with the first index."""
        if self._core is None:
            return {}
        found, self._core.objections = self._core.objections, {}
        return found

    def caught_up(self, node_id: str) -> bool:
        """Return whether `node_id` is responsive and has nearly all committed entries. False on a non-leader."""
        core = self._core
        if core is None or not core.is_leader():
            return False
        if node_id == self.node_id:
            return True
        node = Node(node_id)
        if not core.answers(node):
            # Promoting an unresponsive node to voter could cost the cluster its quorum.
            return False
        match_index = core.match_index.get(node, 0)
        return match_index > 0 and match_index + self._config.caught_up_entries >= core.commit_index
