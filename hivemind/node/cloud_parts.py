"""The parts that create machines at cloud providers."""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Callable

import structlog
import trio
from nacl.exceptions import CryptoError

from api.interfaces.cloud_instance import CloudAway
from consensus.log.errors import ConsensusError
from consensus.model.cluster import Cluster
from consensus.queries.machine_order import derive_token_secret
from hivemind.cloud.drivers import Drivers
from hivemind.cloud.gateway import CloudProviders
from hivemind.cloud.machines import CloudMachines
from hivemind.cloud.pools.keeper import NodePools
from hivemind.cluster.orchestrator_deps import LeaderRaft, cpu_use_of
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.token_keys import TokenKeys
from hivemind.lifecycle import leaving
from hivemind.lifecycle.founding import join_token
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from membership import Membership
from runtime.peers.errors import PeerError, TrustError
from runtime.supervision.supervisor import Part
from runtime.user_urls import UserUrls

log = structlog.get_logger()
METADATA_URL = "http://169.254.169.254"
"""Of the server that tells a cloud machine about itself, the same at AWS, Azure and Google."""


class CloudParts:
    """`providers` asks providers for the API.

    Args:
        cluster: returns the cluster's row.
    """

    def __init__(
        self,
        core: NodeCore,
        secrets: SecretReader,
        cluster: Callable[[], Cluster],
        member_keys: MemberKeys,
        urls: UserUrls,
        membership: Membership,
    ) -> None:
        keys = TokenKeys(cluster, member_keys)

        async def token(operation: str) -> str:
            """With the fingerprint of the cluster's CA, by which the machine knows the cluster."""
            try:
                own = str(await trio.to_thread.run_sync(join_token, cluster(), member_keys.all))
                secret = derive_token_secret(keys.of_fingerprints(), operation)
            except (ConsensusError, TrustError, CryptoError) as error:
                raise CloudAway(f"the leader cannot make a join token: {error}", refused=True) from error
            return f"{own.rpartition('.')[0]}.{secret}"

        async def leave(node_id: str) -> bool:
            try:
                await core.channel.call(node_id, leaving.SERVICE, None, timeout_s=leaving.CALL_TIMEOUT_S)
            except PeerError as error:
                log.info("node_not_asked_to_leave", node=node_id, reason=str(error))
                return False
            return True

        self._drivers = Drivers(
            urls,
            secret=secrets.named,
            # Clusters on loopback addresses are for tests, and no cloud machine has one.
            metadata_url=None if ipaddress.ip_address(core.facts.address).is_loopback else METADATA_URL,
            rng=core.rng,
        )
        self._machines = CloudMachines(
            core.fsm,
            core.leader_proposer,
            LeaderRaft(core.raft),
            self._drivers.of,
            token=token,
            leave=leave,
            rng=core.rng,
            now_s=time.time,
        )
        self._pools = NodePools(
            core.fsm,
            core.leader_proposer,
            LeaderRaft(core.raft),
            self._drivers.types,
            key=keys.of_fingerprints,
            scheme=core.config.public_scheme,
            cpu_use=lambda: cpu_use_of(membership),
            now_s=time.time,
        )
        self.providers = CloudProviders(core.nodes, core.fsm, self._drivers, leader=lambda: core.raft.leader_id)

    def list_parts(self) -> list[Part]:
        return [
            Part("cloud-prices", self._drivers.run),
            Part("cloud-machines", self._machines.run),
            Part("node-pools", self._pools.run),
        ]

    async def aclose(self) -> None:
        """Close the connections to providers, after all parts have ended."""
        with trio.CancelScope(shield=True):
            await self._drivers.aclose()
