"""Builds a node's core (Raft, state machine and peer channel), and then its gossip membership."""

import random
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

from api.auth.passwords import Argon2Hasher
from consensus.log.feature_levels import PARTIAL_PARTITIONS
from consensus.model.node import NodeFacts
from consensus.raft import RaftConfig, RaftNode
from consensus.replica.proposer import ClusterProposer
from consensus.replica.state_machine import StateMachine
from hivemind.cluster import gossip_meta, proposal_forwarding
from hivemind.cluster.gossip_exchange import GossipExchange
from hivemind.cluster.gossip_meta import DaemonIntent, GossipMeta
from hivemind.cluster.known_peers import KnownPeer
from hivemind.cluster.leader_calls import RELAY_SERVICE, LeaderCalls
from hivemind.cluster.peer_addresses import AddressBook
from hivemind.cluster.proposal_forwarding import ProposalForwarder
from hivemind.config import DaemonConfig
from hivemind.credentials.identity_store import IdentityStore
from hivemind.lifecycle.bind_errors import convert_bind_errors
from hivemind.node.core import NodeCore
from hivemind.node.monitors.crash_loop import RecentCrashes
from hivemind.node.restart import DaemonRestarter
from hivemind.observability.loop_lag import LoopLagMonitor
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import Identity
from hivemind.peer.messages import Claim
from membership import PRESETS, FileIncarnationStore, Keyring, Membership, UdpTransport
from runtime.engine.base import Engine, EngineInfo
from runtime.peers.rpc import NodeRpc

_LEADER_PROPOSALS_WAIT_S = 0.5


def make_core(
    config: DaemonConfig,
    identity: Identity,
    facts: NodeFacts,
    *,
    claim: Claim,
    gather_facts: Callable[[EngineInfo], NodeFacts],
    known_peers: Iterable[KnownPeer],
    engine: Engine,
    passwords: Argon2Hasher,
    loop_lag: LoopLagMonitor,
    crashes: RecentCrashes,
    restart: DaemonRestarter,
) -> NodeCore:
    """Build the node's core: the state machine, the peer channel, Raft and the proposers.

    `known_peers` has the other members' addresses, for use until gossip or the replicated state provides them.
    """
    rng, fsm, boot_id = random.SystemRandom(), StateMachine(), claim.boot_id
    addresses = AddressBook(fsm, known_peers)
    channel = PeerChannel(
        identity, bind=(config.bind, config.peer_port), resolve=addresses.resolve, rng=rng, claim=claim
    )
    raft = RaftNode(
        node_id=identity.node_id,
        data_dir=config.data_dir / "raft",
        links=channel,
        fsm=fsm,
        config=RaftConfig.local() if config.preset == "local" else RaftConfig(),
        rng=rng,
    )
    raft.may_relay = lambda: fsm.state.feature_level >= PARTIAL_PARTITIONS
    leader_calls = LeaderCalls(raft, channel)
    channel.serve(RELAY_SERVICE, leader_calls.serve_relay)
    to_leader = ProposalForwarder(raft, leader_calls)
    channel.serve(proposal_forwarding.SERVICE, to_leader.serve_forwarded_proposal)
    channel.serve(proposal_forwarding.BATCH_SERVICE, to_leader.serve_forwarded_batch)
    channel.listen(raft)
    session = f"{identity.node_id}-{boot_id}"
    return NodeCore(
        config=config,
        identity=identity,
        identity_keeper=IdentityStore(identity, config.data_dir),
        facts=facts,
        gather_facts=gather_facts,
        boot_id=boot_id,
        engine=engine,
        fsm=fsm,
        addresses=addresses,
        channel=channel,
        nodes=NodeRpc(identity.node_id, channel, lambda: fsm.index),
        raft=raft,
        leader_calls=leader_calls,
        proposer=ClusterProposer(
            fsm,
            to_leader.submit,
            session=session,
            leader_wait_s=config.leader_wait_s,
            submit_here=to_leader.submit_without_forwarding,
        ),
        leader_proposer=ClusterProposer(
            fsm,
            to_leader.submit_without_forwarding,
            session=f"{session}-leader",
            leader_wait_s=_LEADER_PROPOSALS_WAIT_S,
        ),
        passwords=passwords,
        loop_lag=loop_lag,
        crashes=crashes,
        restart=restart,
        rng=rng,
    )


@asynccontextmanager
async def open_gossip_membership(core: NodeCore) -> AsyncIterator[Membership]:
    """Bind the gossip UDP port and yield the `Membership` that uses it. Close the port on exit.

    Raises `StartupError` if the port cannot be bound.
    """
    config = core.config
    folder = config.data_dir / "membership"
    folder.mkdir(mode=0o700, exist_ok=True)
    with convert_bind_errors("gossip, --peer-port", config.bind, config.peer_port):
        transport = await UdpTransport.bind((config.bind, config.peer_port))
    async with transport as packets:
        yield Membership(
            PRESETS[config.preset](),
            name=core.node_id,
            address=(config.advertise, config.peer_port),
            meta=encode_gossip_meta(core, DaemonIntent.NONE),
            keyring=Keyring.deserialise(core.identity.keyring),
            packets=packets,
            exchange=GossipExchange(core.channel),
            incarnations=FileIncarnationStore(folder / "incarnation"),
            rng=core.rng,
            save_keyring=core.identity_keeper.save_keyring,
        )


def encode_gossip_meta(core: NodeCore, intent: DaemonIntent) -> bytes:
    """Return the encoded metadata that this daemon publishes about itself through gossip."""
    return gossip_meta.pack(
        GossipMeta(boot_id=core.boot_id, intent=intent, api_port=core.config.api_port, version=core.facts.version)
    )
