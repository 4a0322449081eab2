"""The core services of a running node, such as Raft and the state machine, which all components depend on."""

import random
from collections.abc import Callable

from msgspec import Struct

from api.auth.passwords import Argon2Hasher
from consensus.model.node import NodeFacts
from consensus.raft import RaftNode
from consensus.replica.proposer import ClusterProposer
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.leader_calls import LeaderCalls
from hivemind.cluster.peer_addresses import AddressBook
from hivemind.config import DaemonConfig
from hivemind.credentials.identity_store import IdentityStore
from hivemind.node.monitors.crash_loop import RecentCrashes
from hivemind.node.restart import DaemonRestarter
from hivemind.observability.loop_lag import LoopLagMonitor
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import Identity
from runtime.engine.base import Engine, EngineInfo
from runtime.engine.docker.engine import DockerEngine
from runtime.peers.rpc import NodeRpc


class NodeCore(Struct, frozen=True, kw_only=True):
    """The services that all of a daemon's components share. Built before gossip starts, and never replaced.

    Attributes:
        identity: the identity at startup. Its node id and cluster id never change; `identity_keeper` has the latest
            certificate and keys.
        facts: the node's engine, capacity and addresses at startup. `gather_facts` recomputes them from the engine's
            info.
        boot_id: identifies this run of the daemon.
        proposer: submits Raft commands for users and for this node's own reports. The orchestrator uses
            `leader_proposer`, whose proposals fail as soon as this node is not the leader.
    """

    config: DaemonConfig
    identity: Identity
    identity_keeper: IdentityStore
    facts: NodeFacts
    gather_facts: Callable[[EngineInfo], NodeFacts]
    boot_id: str
    engine: Engine
    fsm: StateMachine
    addresses: AddressBook
    channel: PeerChannel
    nodes: NodeRpc
    raft: RaftNode
    leader_calls: LeaderCalls
    proposer: ClusterProposer
    leader_proposer: ClusterProposer
    passwords: Argon2Hasher
    loop_lag: LoopLagMonitor
    crashes: RecentCrashes
    restart: DaemonRestarter
    rng: random.Random

    @property
    def node_id(self) -> str:
        return self.identity.node_id

    @property
    def docker_host(self) -> str:
        """The Docker daemon's address, or "" for the process engine."""
        return self.engine.networks.host if isinstance(self.engine, DockerEngine) else ""

    @property
    def engine_is_local(self) -> bool:
        """Whether the engine runs on this machine, so that its disks can be watched."""
        return not isinstance(self.engine, DockerEngine) or self.engine.networks.host.startswith("unix:")
