"""Look up which container or node an IP address of the overlay network belongs to. Does no I/O."""

import ipaddress
from collections.abc import Iterator
from functools import lru_cache

from consensus.model import overlay_network
from consensus.model.overlay_network import Network
from consensus.model.task import Task
from consensus.store.state import State
from runtime.network.overlay.plan import gateway

_CACHED_SUBNETS = 16384
"""The size of the cache of parsed subnets. Each node has at most two: IPv4 and IPv6."""


def in_overlay(state: State, address: str) -> bool:
    """Return whether an address is in one of the overlay's ranges."""
    overlay = get_cluster_network(state)
    return overlay_network.in_ranges((*overlay.ranges, *overlay.ranges6), address)


def is_resolver_address(state: State, address: str) -> bool:
    """Return whether this is the address of any node's DNS resolver."""
    return any(node.subnet and gateway(node.subnet) == address for node in state.nodes.values())


def get_cluster_network(state: State) -> Network:
    return Network() if state.cluster is None else state.cluster.network


def find_task_by_address(state: State, address: str) -> Task | None:
    """Return the task that has this overlay address, or None."""
    return next((task for task in list_tasks_in_same_subnet(state, address) if address in task.addresses), None)


def list_tasks_in_same_subnet(state: State, address: str) -> Iterator[Task]:
    """Yield the tasks of the node whose subnet contains this address."""
    parsed = ipaddress.ip_address(address)
    for node in state.nodes.values():
        if any(parsed in parse_subnet_cached(subnet) for subnet in (node.subnet, node.subnet6) if subnet):
            yield from state.list_node_tasks(node.id)


@lru_cache(_CACHED_SUBNETS)
def parse_subnet_cached(subnet: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(subnet)
