"""The networks of a compose project, and who is in them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from api.deploy_engine.notes import Note
from api.formats.compose.model import ComposeNetwork, ComposeProject, ComposeService
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State

_DEFAULT = "default"
_ONE_OVERLAY = "ignored: all networks share the addresses and settings of the cluster's overlay"
_DRIVERS = (None, "", "default", "bridge", "overlay")
"""Those whose networks work as the cluster's do."""


class Networks:
    """The networks of `project`, deployed as `stack`."""

    def __init__(self, project: ComposeProject, stack: str) -> None:
        self._project = project
        self._stack = stack

    def make_fields(self, service: ComposeService) -> dict[str, Any]:
        """Return the fields of an app by which it is in the networks of `service`."""
        if service.network_mode not in (None, "", "bridge", "default"):
            # Those that join the network of another service become a part of its app.
            return {}
        keys = list(service.networks) or [_DEFAULT]
        internal = all(self._get_declared(key).internal for key in keys)
        return {"networks": list(dict.fromkeys(map(self._make_name, keys))), "internal": internal}

    def _get_declared(self, key: str) -> ComposeNetwork:
        return self._project.networks.get(key) or ComposeNetwork()

    def _make_name(self, key: str) -> str:
        """Return the cluster's name of a network.

        As on Docker, a network has the stack's name before its own, unless the file gives it a whole name.
        """
        declared = self._get_declared(key)
        if declared.external:
            return declared.name or key
        if declared.name and declared.name != f"{self._project.name}_{key}":
            return declared.name
        return f"{self._stack}_{key}"


def check_isolation(state: State, apps: Iterable[WorkloadSpec]) -> Iterator[Note]:
    """Yield a note if the cluster cannot keep `apps` in networks that their file declares."""
    chosen = [app for app in apps if app.internal or app.networks not in ([], [f"{app.namespace}_{_DEFAULT}"])]
    if chosen and not any(map(state.filters_packets, state.nodes)):
        yield Note("networks", "ignored: no node is in the overlay, so all containers reach each other")


def check_drivers(project: ComposeProject) -> Iterator[Note]:
    for name, network in project.networks.items():
        if network is None or network.external:
            continue
        if network.driver not in _DRIVERS:
            message = "ignored: containers have addresses of the cluster, not of the nodes' network"
            yield Note(f"networks.{name}.driver", message)
        for key in ("driver_opts", "ipam", "labels", "enable_ipv6"):
            if getattr(network, key):
                yield Note(f"networks.{name}.{key}", _ONE_OVERLAY)
        if network.enable_ipv4 is False:
            yield Note(f"networks.{name}.enable_ipv4", _ONE_OVERLAY)


def check_addresses(name: str, service: ComposeService) -> Iterator[Note]:
    for network, options in service.networks.items() if isinstance(service.networks, dict) else ():
        if options is None:
            continue
        if options.ipv4_address or options.ipv6_address or options.link_local_ips or options.mac_address:
            message = "ignored: the cluster chooses the address: use the name of the service"
            yield Note(f"services.{name}.networks.{network}", message)
        for key in ("interface_name", "driver_opts", "priority", "gw_priority"):
            if getattr(options, key):
                yield Note(f"services.{name}.networks.{network}.{key}", "ignored: a container has one interface")
