"""The daemon components that create machines and move floating IP addresses at cloud providers."""

import ipaddress
from collections.abc import Awaitable, Callable

import structlog
import trio
from nacl.exceptions import CryptoError

from api.interfaces.cloud_types import CloudAway
from consensus import clock
from consensus.log.errors import ConsensusError
from consensus.model.cluster import Cluster
from consensus.queries.nodes.machine_request import derive_join_token_secret
from hivemind.cloud.addresses.controller import FloatingAddressController
from hivemind.cloud.addresses.local_addresses import REPORT, LocalFloatingAddressSync
from hivemind.cloud.driver_cache import DriverCache
from hivemind.cloud.gateway import CloudProviderGateway
from hivemind.cloud.machine_controller import CloudMachineController
from hivemind.cloud.pools.controller import NodePoolController
from hivemind.cluster.orchestrator_deps import RaftViewAdapter, read_member_cpu_usage
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.token_keys import TokenSigningKeys
from hivemind.lifecycle import leaving
from hivemind.lifecycle.cluster_init import join_token
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from membership import Membership
from runtime.peers.errors import PeerError, TrustError
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component

log = structlog.get_logger()
METADATA_URL = "http://169.254.169.254"
"""URL of the instance metadata service, which is the same on AWS, Azure and Google Cloud."""


class CloudComponents:
    """Builds the cloud components of a node. The API queries cloud providers through `providers`.

    Args:
        cluster: returns the cluster's record.
        caught_up: waits until this node's state is up to date.
    """

    def __init__(
        self,
        core: NodeCore,
        secrets: SecretReader,
        cluster: Callable[[], Cluster],
        member_keys: MemberKeys,
        urls: UserUrlGuard,
        membership: Membership,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        keys = TokenSigningKeys(cluster, member_keys)

        async def token(operation: str) -> str:
            """Return a join token for a new machine, including the CA fingerprint that identifies the cluster."""
            try:
                own = str(await trio.to_thread.run_sync(join_token, cluster(), member_keys.all))
                secret = derive_join_token_secret(keys.get_fingerprint_key(), operation)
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

        # Clusters on loopback addresses are for tests, and no cloud machine has one.
        is_on_loopback = ipaddress.ip_address(core.facts.address).is_loopback
        self._drivers = DriverCache(
            urls,
            secret=secrets.read_by_reference,
            metadata_url=None if is_on_loopback else METADATA_URL,
            rng=core.rng,
        )
        self._machines = CloudMachineController(
            core.fsm,
            core.leader_proposer,
            RaftViewAdapter(core.raft),
            self._drivers.get_driver,
            token=token,
            leave=leave,
            rng=core.rng,
            now_s=clock.now_s,
        )
        self._pools = NodePoolController(
            core.fsm,
            core.leader_proposer,
            RaftViewAdapter(core.raft),
            self._drivers.types,
            key=keys.get_fingerprint_key,
            scheme=core.config.public_scheme,
            cpu_use=lambda: read_member_cpu_usage(membership),
            now_s=clock.now_s,
        )
        self._addresses = FloatingAddressController(
            core.fsm,
            core.leader_proposer,
            RaftViewAdapter(core.raft),
            self._drivers.get_address_driver,
            ask=lambda node_id, address: core.nodes.call(node_id, REPORT, address),
            now_s=clock.now_s,
        )
        record = core.config.data_dir / "cloud-addresses.json"
        bind = core.facts.address if is_on_loopback else core.config.bind
        self._links = LocalFloatingAddressSync(core.node_id, core.fsm, record, bind, caught_up)
        core.nodes.serve(REPORT, self._links.report)
        self.providers = CloudProviderGateway(
            core.nodes,
            core.fsm,
            self._drivers,
            leader=lambda: core.raft.leader_id,
            check_address=self._addresses.check_address_usable,
        )

    def list_components(self) -> list[Component]:
        return [
            Component("cloud-prices", self._drivers.run),
            Component("cloud-machines", self._machines.run, outbound=True),
            Component("node-pools", self._pools.run, outbound=True),
            Component("cloud-addresses", self._addresses.run, outbound=True),
            Component("cloud-address-links", self._links.run),
        ]

    async def aclose(self) -> None:
        """Close the connections to cloud providers. Call this after all components have stopped."""
        with trio.CancelScope(shield=True):
            await self._drivers.aclose()
