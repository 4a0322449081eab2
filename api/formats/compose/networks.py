"""Maps the networks of a compose project, and their members, to cluster networks. Does no I/O."""

from collections.abc import Iterable, Iterator
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.model import ComposeNetwork, ComposeProject, ComposeService
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State

_DEFAULT = "default"
_SHARED_OVERLAY_WARNING = "ignored: all networks share the addresses and settings of the cluster's overlay"
_SUPPORTED_DRIVERS = (None, "", "default", "bridge", "overlay")
"""Docker network drivers that behave like the cluster's networks."""


class NetworkResolver:
    """Resolves the networks of `project` to cluster networks when it is deployed as `stack`."""

    def __init__(self, project: ComposeProject, stack: str) -> None:
        self._project = project
        self._stack = stack

    def make_network_fields(self, service: ComposeService) -> dict[str, Any]:
        """Return the app fields `networks` and `internal` for `service`."""
        if service.network_mode not in (None, "", "bridge", "default"):
            # A service that shares another service's network namespace becomes a sidecar of that app.
            return {}
        keys = list(service.networks) or [_DEFAULT]
        internal = all(self._get_declared_network(key).internal for key in keys)
        return {"networks": list(dict.fromkeys(map(self._make_cluster_network_name, keys))), "internal": internal}

    def _get_declared_network(self, key: str) -> ComposeNetwork:
        return self._project.networks.get(key) or ComposeNetwork()

    def _make_cluster_network_name(self, key: str) -> str:
        """Return the cluster-wide name of a network.

        As in Docker, the name is prefixed with the stack's name, unless the network is external or the file sets an
        explicit `name`.
        """
        declared = self._get_declared_network(key)
        if declared.external:
            return declared.name or key
        if declared.name and declared.name != f"{self._project.name}_{key}":
            return declared.name
        return f"{self._stack}_{key}"


def warn_if_isolation_unenforced(state: State, apps: Iterable[WorkloadSpec]) -> Iterator[DeployNote]:
    """Yield a warning if `apps` declare networks but the cluster cannot enforce network isolation."""
    chosen = [app for app in apps if app.internal or app.networks not in ([], [f"{app.namespace}_{_DEFAULT}"])]
    if chosen and not any(map(state.filters_packets, state.nodes)):
        yield DeployNote("networks", "ignored: no node is in the overlay, so all containers reach each other")


def warn_about_network_options(project: ComposeProject) -> Iterator[DeployNote]:
    for name, network in project.networks.items():
        if network is None or network.external:
            continue
        if network.driver not in _SUPPORTED_DRIVERS:
            message = "ignored: containers have addresses of the cluster, not of the nodes' network"
            yield DeployNote(f"networks.{name}.driver", message)
        for key in ("driver_opts", "ipam", "labels", "enable_ipv6"):
            if getattr(network, key):
                yield DeployNote(f"networks.{name}.{key}", _SHARED_OVERLAY_WARNING)
        if network.enable_ipv4 is False:
            yield DeployNote(f"networks.{name}.enable_ipv4", _SHARED_OVERLAY_WARNING)


def warn_about_static_addresses(name: str, service: ComposeService) -> Iterator[DeployNote]:
    for network, options in service.networks.items() if isinstance(service.networks, dict) else ():
        if options is None:
            continue
        if options.ipv4_address or options.ipv6_address or options.link_local_ips or options.mac_address:
            message = "ignored: the cluster chooses the address: use the name of the service"
            yield DeployNote(f"services.{name}.networks.{network}", message)
        for key in ("interface_name", "driver_opts", "priority", "gw_priority"):
            if getattr(options, key):
                yield DeployNote(f"services.{name}.networks.{network}.{key}", "ignored: a container has one interface")
