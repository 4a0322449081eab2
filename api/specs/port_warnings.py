"""Warnings about ports published in `host` mode.

They say on which nodes such a port is not open, and where the app cannot see client IP addresses. This module does no
I/O.
"""

from collections.abc import Iterable, Iterator

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus, format_node_ids
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State


def warn_of_host_mode_ports(state: State, specs: Iterable[WorkloadSpec]) -> Iterator[str]:
    """Yield the warnings for the specs that publish a port in `host` mode."""
    for spec in specs:
        if not isinstance(spec, AppSpec) or not spec.has_host_mode_port:
            continue
        name, nodes = (
            strip_namespace(spec.name),
            [node for node in state.nodes.values() if node.status is not NodeStatus.LEFT],
        )
        if len(nodes) > 1 and not spec.is_global and not spec.node_affinity:
            yield (
                f"{name} has a port with mode host, at which only the nodes of its replicas listen: run it on all"
                " nodes (global), or choose its nodes by a constraint"
            )
        if spec.network_mode == "host":
            yield f"{name} sees clients' addresses only at its container ports, because it has network_mode host"
        elif bare := [node.id for node in nodes if not node.filters_packets]:
            yield f"{name} does not see clients' addresses on {format_node_ids(bare)}: the overlay is off there"
