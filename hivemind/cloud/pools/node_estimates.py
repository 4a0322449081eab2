"""Predict the capacity of nodes whose cloud machines have not joined yet, for node pool planning.

Does no I/O.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from api.interfaces.cloud_types import InstanceType
from consensus.model.cloud_machine import CloudMachine
from consensus.model.node import Node, NodeFacts, NodeStatus
from consensus.model.node_pool import NodePool
from consensus.model.overlay_network import OverlayMode
from consensus.store.state import State

Types = Mapping[tuple[str, str], InstanceType]
"""Maps (provider name, instance type name) to the instance type."""
_KERNEL_BYTES = 64 << 20
_USABLE_MEMORY_FRACTION = 0.95
"""The fraction of a machine's nominal memory that counts as usable.

Firmware and the kernel take 3 to 7 % at the five providers. Without this margin, a task that fits only nominally would
make the pool create useless machines.
"""


def estimate_node_facts(state: State, provider: str, instance_type: str, types: Types) -> NodeFacts | None:
    """Estimate the node facts, such as CPU and memory, of an instance type. Return None if they are unknown.

    The sources, in order: an existing node of this type, a pool's record of an earlier node, and the provider's data.
    """
    for _, machine in sorted(state.cloud_machines.items()):
        if (machine.spec.provider, machine.spec.instance_type) == (provider, instance_type):
            node = state.nodes.get(machine.node_id)
            if node is not None and node.facts.cpu_cores:
                return strip_node_specific_facts(node.facts)
    for name, report in sorted(state.pool_reports.items()):
        pool = state.node_pools.get(name)
        if report.facts and pool and (pool.provider, report.instance_type) == (provider, instance_type):
            return report.facts
    offered = types.get((provider, instance_type))
    if offered is None:
        return None
    return NodeFacts(
        address="",
        api_port=0,
        peer_port=0,
        architecture=offered.architecture,
        cpu_cores=offered.cpu_cores,
        memory_bytes=max(0, int(offered.memory_bytes * _USABLE_MEMORY_FRACTION) - _KERNEL_BYTES),
        disk_bytes=offered.disk_bytes,
        overlay=next((node.facts.overlay for _, node in sorted(state.nodes.items())), OverlayMode.OFF),
    )


def strip_node_specific_facts(facts: NodeFacts) -> NodeFacts:
    """Return `facts` without the node-specific fields, leaving what all machines of a type share."""
    return replace(
        facts,
        address="",
        api_port=0,
        peer_port=0,
        version="",
        engine_version="",
        feature_level=1,
        labels={},
        overlay_key="",
        overlay_reason="",
    )


def simulate_node(state: State, machine: CloudMachine, types: Types) -> Node | None:
    """Return a simulated node for `machine`, or None if its capacity is unknown."""
    facts = estimate_node_facts(state, machine.spec.provider, machine.spec.instance_type, types)
    if facts is None:
        return None
    return Node(
        id=f"+{machine.name}",
        facts=facts,
        status=NodeStatus.READY,
        status_since_s=machine.created_at_s,
        joined_at_s=machine.created_at_s,
        labels=machine.node_labels,
        # A placeholder: the simulation only checks whether the node has a subnet.
        subnet="0.0.0.0/32",
    )


def simulate_not_yet_joined_nodes(state: State, types: Types) -> Iterator[Node]:
    """Yield simulated nodes for the machines that have not joined yet."""
    for _, machine in sorted(state.cloud_machines.items()):
        if machine.counts and machine.joining is not None and not machine.node_id:
            node = simulate_node(state, machine, types)
            if node is not None:
                yield node


def simulate_new_nodes(state: State, pool: NodePool, types: Types, first: int, count: int) -> list[Node]:
    """Return simulated nodes for `count` additional machines of `pool`, numbered from `first`.

    The list is empty if their capacity is unknown.
    """
    machines = [
        CloudMachine(
            name=f"{pool.name}-{number}", spec=pool.machine_spec, operation="", created_at_s=0.0, pool=pool.name
        )
        for number in range(first, first + count)
    ]
    return [node for machine in machines if (node := simulate_node(state, machine, types)) is not None]
