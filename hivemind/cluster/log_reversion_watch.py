"""Reports to the cluster when the leader sees that a node's Raft log has reverted to an earlier state."""

import structlog
import trio

from consensus.commands import ReportReversion
from consensus.log.feature_levels import COMPARED_AGES
from consensus.queries.nodes.forced_recovery import has_not_rejoined_since_recovery
from consensus.raft import RaftNode
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine

log = structlog.get_logger()

_POLL_S = 2.0


async def report_raft_log_reversions(raft: RaftNode, fsm: StateMachine, proposer: Proposer) -> None:
    """Log each reversion that Raft detects, and record it in the cluster state. Runs until cancelled."""
    while True:
        await trio.sleep(_POLL_S)
        reversions = raft.pop_nodes_with_reverted_log()
        for follower, index in raft.pop_diverged_followers().items():
            if has_not_rejoined_since_recovery(fsm.state, follower):
                # The recovery has discarded these entries on purpose, so they say nothing about this node's disk.
                log.info("node_predates_recovery", node=follower, index=index)
            else:
                reversions[raft.node_id] = (
                    f"node {follower} has changes from entry {index} on that the leader lacks. Its daemon stops, and"
                    " keeps them: `hivemind help recovery` says how to continue"
                )
        for node_id, evidence in reversions.items():
            log.warning("node_went_back", node=node_id, evidence=evidence)
            if fsm.state.feature_level >= COMPARED_AGES:
                await retry_until_committed(proposer, ReportReversion(node_id, evidence))
