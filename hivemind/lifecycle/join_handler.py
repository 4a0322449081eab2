"""Admits a new node to the cluster: checks its join secret, signs its certificate, and adds it through Raft."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import clock
from consensus.commands import AddNode, UseJoinToken
from consensus.log.errors import ConsensusError
from consensus.model.join_token import JoinToken
from consensus.model.node import NodeFacts, NodeStatus
from consensus.outcomes import Refusal
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.lifecycle.cluster_init import join_token
from hivemind.lifecycle.joining import JoinAcceptance
from hivemind.peer.ca import ClusterCA
from hivemind.peer.identity import Identity
from hivemind.peer.join_token import secret_matches
from hivemind.peer.shared_secret_auth import MembershipStatement, respond_to_challenge
from runtime.peers.errors import CertificateInvalid, PeerRefusal

log = structlog.get_logger()

_PROPOSE_TIMEOUT_S = 10.0
_VOTELESS_TIMEOUT_S = 5.0


class _JoinRequestBody(Struct, frozen=True):
    facts: NodeFacts


class _JoinRequest(Struct, frozen=True):
    """A join request from a node that has not been authenticated yet."""

    node_id: str
    secret: str
    csr_pem: str
    body: _JoinRequestBody


class JoinHandler:
    """Handles the join requests that arrive on the peer channel.

    Args:
        identity: returns this node's current identity.
        voters: returns the current Raft voters.
        position: returns the term and the index of the last applied log entry.
        voteless: waits until the given node is not a voter.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        identity: Callable[[], Identity],
        voters: Callable[[], Sequence[str]],
        position: Callable[[], tuple[int, int]],
        voteless: Callable[[str], Awaitable[None]],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._identity = identity
        self._voters = voters
        self._position = position
        self._voteless = voteless

    async def admit_node(self, address: str, request: Any) -> dict[str, Any]:
        """Handle a join request from a new node at `address`, and return its certificate and the cluster's keys.

        Raises:
            PeerRefusal: ``denied`` (wrong secret), ``invalid``, ``conflict``, or ``unavailable`` (try again).
        """
        asked = _parse_request(request)
        cluster = self._fsm.state.cluster
        if cluster is None:
            raise PeerRefusal("unavailable", "this node does not know its cluster yet")
        token = None
        if not secret_matches(asked.secret, cluster.join_secret_hash):
            token = self._find_matching_join_token(asked, address)
        identity = self._identity()
        try:
            ca = ClusterCA.load_with_encrypted_key(
                cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *identity.member_keys
            )
            certificate_pem = ca.sign_node_csr(asked.csr_pem, asked.node_id, now_s=clock.now_s(), any_clock=True)
        except CertificateInvalid as error:
            raise PeerRefusal("invalid", str(error)) from error
        if token is not None:
            await self._propose(UseJoinToken(token.id, asked.node_id), asked.node_id)
        await self._add_node(asked)
        if (now := self._fsm.state.cluster) is not None and now.ca_step != cluster.ca_step:
            raise PeerRefusal("unavailable", "the cluster's CA is being replaced")
        log.info("node_admitted", node=asked.node_id, address=address)
        admission = JoinAcceptance(
            cluster_id=cluster.id,
            certificate_pem=certificate_pem,
            ca_pems=cluster.trusted_ca_pems,
            ca_step=cluster.ca_step,
            member_key=identity.member_key,
            other_member_keys=identity.other_member_keys,
            keyring=identity.keyring,
            voters=list(self._voters()),
            joined_at=self._position(),
            peers=[
                (node.id, node.facts.address, node.facts.peer_port)
                for node in self._fsm.state.nodes.values()
                if node.id != asked.node_id and node.status is not NodeStatus.LEFT
            ],
        )
        answer = msgspec.to_builtins(admission, builtin_types=(bytes,))
        assert isinstance(answer, dict)
        return answer

    async def prove_join_secret(self, address: str, request: Any) -> dict[str, Any]:
        """Prove to a new node that this cluster knows the join secret.

        This is for a node at `address` that has the secret but no join token.

        Raises:
            PeerRefusal: ``invalid``, or ``unavailable`` (try again).
        """
        cluster = self._fsm.state.cluster
        if cluster is None:
            raise PeerRefusal("unavailable", "this node does not know its cluster yet")
        token = join_token(cluster, self._identity().member_keys)
        return respond_to_challenge(request, MembershipStatement(member=True), token)

    def _find_matching_join_token(self, asked: _JoinRequest, address: str) -> JoinToken:
        """Return the join token that matches the request's secret. Raises `PeerRefusal` if no usable token does."""
        tokens = self._fsm.state.join_tokens.values()
        token = next((each for each in tokens if secret_matches(asked.secret, each.secret_hash)), None)
        if token is None:
            log.warning("join_denied", node=asked.node_id, address=address, reason="wrong join secret")
            raise PeerRefusal("denied", "the join token's secret is wrong, or the token was revoked")
        if (problem := token.explain_refusal(asked.node_id, clock.now_s())) is not None:
            log.warning("join_denied", node=asked.node_id, address=address, reason=problem)
            raise PeerRefusal("denied", problem)
        return token

    async def _propose(self, command: AddNode | UseJoinToken, node_id: str) -> None:
        """Commit a command for the join. Raises `PeerRefusal` if it is rejected or cannot be committed."""
        try:
            committed = await self._proposer.propose(command, timeout_s=_PROPOSE_TIMEOUT_S)
        except ConsensusError as error:
            raise PeerRefusal("unavailable", str(error)) from error
        if isinstance(committed.outcome, Refusal):
            log.warning("join_denied", node=node_id, reason=committed.outcome.message)
            raise PeerRefusal("conflict", committed.outcome.message)

    async def _add_node(self, asked: _JoinRequest) -> None:
        await self._propose(AddNode(node_id=asked.node_id, facts=asked.body.facts), asked.node_id)
        # A node that has lost its log must not vote under its old id: its vote could elect a leader that lacks
        # acknowledged entries.
        with trio.move_on_after(_VOTELESS_TIMEOUT_S):
            await self._voteless(asked.node_id)
            return
        raise PeerRefusal("unavailable", f"node {asked.node_id!r} is still a voter with its former data directory")


def _parse_request(request: Any) -> _JoinRequest:
    try:
        return msgspec.convert(request, _JoinRequest)
    except msgspec.ValidationError as error:
        raise PeerRefusal("invalid", f"invalid join request: {error}") from error
