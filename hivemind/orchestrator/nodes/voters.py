"""Chooses the Raft voters: 1, 3 or 5 nodes, spread over the `topology.zone` label, one change at a time.

With two nodes only one votes, because two voters would lose quorum when either is lost. Voters are added only if there
are enough candidates to reach the next odd number, because an even number needs a larger majority without surviving
more failures. The exception is improving the spread over zones: there the new voter is added before an old one is
removed.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from consensus.model.node import ConditionKind, Node, NodeStatus
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes.liveness_observer import LivenessEvidence


class AddVoter(Struct, frozen=True):
    node_id: str


class RemoveVoter(Struct, frozen=True):
    node_id: str


class TransferLeadership(Struct, frozen=True):
    """Transfer the leadership to `node_id`."""

    node_id: str


VoterChange = AddVoter | RemoveVoter | TransferLeadership
ZONE = "topology.zone"


def desired_voter_count(members: int) -> int:
    """Return the desired number of voters for a cluster of `members` nodes."""
    return 5 if members >= 5 else 3 if members >= 3 else 1


def plan_voter_change(
    nodes: Mapping[str, Node],
    self_id: str,
    voters: Sequence[str],
    caught_up: Callable[[str], bool],
    evidence: Mapping[str, LivenessEvidence],
    config: OrchestratorConfig,
) -> VoterChange | None:
    """Return the next voter change, or None.

    `self_id` is the leader, which gives up its vote only if it is leaving the cluster.
    """
    members = [node for node in nodes.values() if node.status not in (NodeStatus.LEFT, NodeStatus.JOINING)]
    others = sorted(voter for voter in voters if voter != self_id)
    # A node that rejoins under its old name has lost its log. Its vote could elect a leader that lacks acknowledged
    # entries.
    gone = [v for v in others if v not in nodes or nodes[v].status in (NodeStatus.LEFT, NodeStatus.JOINING)]
    if gone:
        return RemoveVoter(gone[0])
    candidates = _list_voter_candidates(members, nodes, voters, caught_up)
    wanted = desired_voter_count(len(members))
    missing = wanted - len(voters)
    if _is_leader_leaving(nodes.get(self_id)) and (missing < 0 or not others or self_id not in nodes):
        # The leader must not remain as the only voter and then leave: the others could not elect a new one.
        return RemoveVoter(self_id) if others else AddVoter(candidates[0]) if candidates else None
    if missing < 0:
        return RemoveVoter(_choose_voter_to_remove(others, nodes, voters))
    lost = [voter for voter in others if _is_lost_past_grace(nodes[voter], evidence.get(voter), config)]
    if lost and candidates:
        return RemoveVoter(lost[0])
    if missing and candidates and len(candidates) >= (1 if len(voters) % 2 == 0 else 2):
        return AddVoter(candidates[0])
    if not missing and candidates and _improves_zone_spread(candidates[0], others, nodes, voters):
        return AddVoter(candidates[0])
    return _plan_leadership_transfer(nodes, self_id, others, caught_up)


def _count_voters_by_zone(nodes: Mapping[str, Node], voters: Sequence[str]) -> Counter[str | None]:
    """Return the number of voters in each zone. Nodes without a zone count as one zone."""
    return Counter(_get_zone(nodes[voter]) for voter in voters if voter in nodes)


def _get_zone(node: Node) -> str | None:
    return node.all_labels.get(ZONE)


def _choose_voter_to_remove(others: Sequence[str], nodes: Mapping[str, Node], voters: Sequence[str]) -> str:
    """Return the voter to remove: a lost one, or else the newest member of the zone with the most voters."""
    zones = _count_voters_by_zone(nodes, voters)

    def rank(voter: str) -> tuple[bool, int, float, str]:
        node = nodes[voter]
        return (not node.tasks_count_as_alive, zones[_get_zone(node)], node.joined_at_s, voter)

    return max(others, key=rank)


def _improves_zone_spread(
    candidate: str, others: Sequence[str], nodes: Mapping[str, Node], voters: Sequence[str]
) -> bool:
    """Return whether a non-leader voter is in a zone with at least two more voters than the candidate's."""
    zones = _count_voters_by_zone(nodes, voters)
    here = zones[_get_zone(nodes[candidate])]
    return nodes[candidate].schedulable and any(zones[_get_zone(nodes[voter])] >= here + 2 for voter in others)


def _plan_leadership_transfer(
    nodes: Mapping[str, Node], self_id: str, others: Sequence[str], caught_up: Callable[[str], bool]
) -> TransferLeadership | None:
    leader = nodes.get(self_id)
    if leader is None or not (leader.maintenance or leader.condition(ConditionKind.DISK_FULL)):
        return None
    heirs = [voter for voter in others if nodes[voter].schedulable and caught_up(voter)]
    return TransferLeadership(heirs[0]) if heirs else None


def is_voter_change_pending(
    nodes: Mapping[str, Node],
    self_id: str,
    voters: Sequence[str],
    evidence: Mapping[str, LivenessEvidence],
    config: OrchestratorConfig,
) -> bool:
    """Return whether a voter change would be due if all nodes had caught up with the log.

    Catching up causes no event, so the caller must poll while this is true.
    """
    return plan_voter_change(nodes, self_id, voters, lambda node_id: True, evidence, config) is not None


def _list_voter_candidates(
    members: Sequence[Node], nodes: Mapping[str, Node], voters: Sequence[str], caught_up: Callable[[str], bool]
) -> list[str]:
    """Return the nodes that could become voters, starting with those in the zones with the fewest voters."""
    zones = _count_voters_by_zone(nodes, voters)
    able = [
        node
        for node in members
        if node.status is NodeStatus.READY and not node.draining and node.id not in voters and caught_up(node.id)
    ]
    able.sort(key=lambda node: (node.maintenance, zones[_get_zone(node)], node.joined_at_s, node.id))
    return [node.id for node in able]


def _is_leader_leaving(leader: Node | None) -> bool:
    return leader is None or leader.draining or leader.status is NodeStatus.LEFT


def _is_lost_past_grace(node: Node, observed: LivenessEvidence | None, config: OrchestratorConfig) -> bool:
    return node.status is NodeStatus.LOST and observed is not None and observed.in_status_s >= config.voter_grace_s
