"""Create, inspect and remove the Docker bridge networks that Hivemind's overlay network uses."""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from runtime.engine.docker.errors import CONTAINER_ERRORS, translate_docker_errors
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.docker_api.responses import Container, Network, Subnet, decoded

_BRIDGE_NAME = "com.docker.network.bridge.name"
_MTU = "com.docker.network.driver.mtu"
_MASQUERADE = "com.docker.network.bridge.enable_ip_masquerade"
_GATEWAY_MODES = ("com.docker.network.bridge.gateway_mode_ipv4", "com.docker.network.bridge.gateway_mode_ipv6")
_DROPS_ROUTED_PACKETS_SINCE = (1, 48)
"""The API version of Docker 28, which drops packets routed to a container unless the gateway mode is `nat-unprotected`.
Docker 27 rejects this mode, and older versions have no gateway modes."""


class NetworkSpec(Struct, frozen=True, kw_only=True):
    """A Docker bridge network on the host's bridge device `bridge`, whose own address is `gateway`.

    `subnet6` and `gateway6` are the IPv6 subnet and gateway, or empty if the network has no IPv6.
    """

    name: str
    bridge: str
    subnet: str
    gateway: str
    mtu: int
    subnet6: str = ""
    gateway6: str = ""
    labels: Mapping[str, str]


class NetworkState(Struct, frozen=True):
    """An existing network on the engine. `containers` holds the ids of the running containers attached to it."""

    spec: NetworkSpec
    containers: tuple[str, ...]


class DockerEngineNetworks:
    """The engine's networks. Methods raise EngineError or its subclasses."""

    def __init__(self, docker: Docker) -> None:
        self._docker = docker

    @property
    def host(self) -> str:
        """The engine's address, which starts with `unix://` or `tcp://`."""
        return self._docker.docker_host

    async def find(self, name: str) -> NetworkState | None:
        """Return the network with this name, or None."""
        with translate_docker_errors({}):
            try:
                network = decoded(Network, await self._docker.networks.inspect(name))
            except DockerError as error:
                if error.status == 404:
                    return None
                raise
        return NetworkState(_parse_network_spec(network), tuple(network.containers or {}))

    async def create(self, spec: NetworkSpec) -> None:
        with translate_docker_errors({}):
            version = _parse_api_version(await self._docker.system.ping())
            await self._docker.networks.create(
                _build_network_config(spec, closed=version >= _DROPS_ROUTED_PACKETS_SINCE)
            )

    async def remove(self, name: str) -> None:
        """Remove the network, if it exists. Raises EngineError while containers are attached."""
        with translate_docker_errors({}):
            try:
                await (await self._docker.networks.get(name)).delete()
            except DockerError as error:
                if error.status != 404:
                    raise

    async def pid(self, engine_id: str) -> int | None:
        """Return the host pid of the container's main process, or None if the container is not running."""
        with translate_docker_errors(CONTAINER_ERRORS):
            shown = decoded(Container, await self._docker.containers.container(engine_id).show())
        return shown.state.pid or None


def _parse_api_version(text: str) -> tuple[int, ...]:
    """Parse an API version; empty if the engine did not send one."""
    return tuple(int(part) for part in text.split(".") if part.isdecimal())


def _build_network_config(spec: NetworkSpec, *, closed: bool) -> dict[str, Any]:
    """Return the body of POST /networks/create.

    `closed` says whether this engine version drops packets from other nodes by default.
    """
    ipam = [{"Subnet": spec.subnet, "Gateway": spec.gateway}]
    if spec.subnet6:
        ipam.append({"Subnet": spec.subnet6, "Gateway": spec.gateway6})
    return {
        "Name": spec.name,
        "CheckDuplicate": True,
        "Driver": "bridge",
        "IPAM": {"Driver": "default", "Config": ipam},
        "EnableIPv6": bool(spec.subnet6),
        "Options": {
            _BRIDGE_NAME: spec.bridge,
            _MTU: str(spec.mtu),
            # Hivemind sets up its own masquerading. Docker's rule would also hide the containers' addresses from other
            # nodes.
            _MASQUERADE: "false",
            **(dict.fromkeys(_GATEWAY_MODES, "nat-unprotected") if closed else {}),
        },
        "Labels": dict(spec.labels),
    }


def _parse_network_spec(network: Network) -> NetworkSpec:
    options = network.options or {}
    subnets = (network.ipam.config if network.ipam else None) or []
    ipv4 = next((subnet for subnet in subnets if ":" not in subnet.subnet), Subnet())
    ipv6 = next((subnet for subnet in subnets if ":" in subnet.subnet), Subnet())
    mtu = options.get(_MTU, "")
    return NetworkSpec(
        name=network.name,
        bridge=options.get(_BRIDGE_NAME, ""),
        subnet=ipv4.subnet,
        gateway=ipv4.gateway,
        mtu=int(mtu) if mtu.isdecimal() else 0,
        subnet6=ipv6.subnet,
        gateway6=ipv6.gateway,
        labels=network.labels or {},
    )
