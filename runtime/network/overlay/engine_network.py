"""Manage the Docker network that connects this node's containers to the overlay's bridge."""

from collections.abc import Mapping

import structlog
from msgspec.structs import replace

from runtime.engine.docker.networks import DockerEngineNetworks, NetworkSpec, NetworkState
from runtime.engine.errors import ContainerNotFound
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.plan import BRIDGE, NETWORK, OverlayPlan

log = structlog.get_logger()


class EngineNetwork:
    """The container engine's network for this node's subnet.

    Args:
        labels: the labels of the network. A network of the same name with other labels belongs to someone else.

    Attributes:
        is_usable: whether containers can be connected to the network.
    """

    def __init__(self, networks: DockerEngineNetworks, labels: Mapping[str, str]) -> None:
        self._networks = networks
        self._labels = dict(labels)
        self.is_usable = False

    async def find(self) -> NetworkState | None:
        """Return the engine's network with the overlay's name, or None. Raises EngineError."""
        return await self._networks.find(NETWORK)

    def get_own_spec(self, network: NetworkState | None) -> NetworkSpec | None:
        """Return the spec of `network`, or None if there is no network or it belongs to someone else."""
        return network.spec if network is not None and network.spec.labels == self._labels else None

    async def pid(self, engine_id: str) -> int | None:
        """Return the pid of a container's main process, or None if it is not running. Raises EngineError."""
        return await self._networks.pid(engine_id)

    async def list_container_pids(self) -> list[int]:
        """Return the main pids of the running containers on the network. Raises EngineError."""
        network = await self.find()
        found = []
        for engine_id in () if network is None else network.containers:
            try:
                pid = await self._networks.pid(engine_id)
            except ContainerNotFound:
                continue
            if pid is not None:
                found.append(pid)
        return found

    def spec(self, wanted: OverlayPlan, mtu: int) -> NetworkSpec:
        return NetworkSpec(
            name=NETWORK,
            bridge=BRIDGE,
            subnet=wanted.subnet,
            gateway=wanted.gateway,
            mtu=mtu,
            subnet6=wanted.subnet6,
            gateway6=wanted.gateway6,
            labels=self._labels,
        )

    async def ensure_network(self, existing: NetworkState | None, spec: NetworkSpec) -> bool:
        """Create the network, unless `existing` can be used. Returns whether it was created.

        Raises:
            OverlayError: containers use a network that cannot be used here.
            EngineError: the engine refuses.
        """
        self.is_usable = existing is not None and _is_network_reusable(existing, spec)
        if self.is_usable:
            return False
        if existing is not None:
            if existing.containers:
                difference = "another subnet" if existing.spec.labels == self._labels else "another owner"
                raise OverlayError(f"the engine has a network {NETWORK!r} with {difference}, and containers use it")
            await self._networks.remove(NETWORK)
        await self._networks.create(spec)
        self.is_usable = True
        log.info("overlay_network_created", network=NETWORK, subnet=spec.subnet, subnet6=spec.subnet6, mtu=spec.mtu)
        return True

    async def remove(self) -> None:
        """Remove the network if it is the overlay's own. Raises EngineError."""
        if self.get_own_spec(await self.find()) is not None:
            await self._networks.remove(NETWORK)


def _is_network_reusable(network: NetworkState, spec: NetworkSpec) -> bool:
    """Return whether an existing network is usable, even if it differs from `spec`.

    Its MTU may differ, since the bridge informs containers about packets that are too large (RFC 1191). While the
    network has containers, its IPv6 subnet may differ, too.
    """
    existing = replace(network.spec, mtu=spec.mtu)
    if network.containers:
        existing = replace(existing, subnet6=spec.subnet6, gateway6=spec.gateway6)
    return existing == spec
