"""Match cluster nodes to the machines in a cloud provider account, for moving floating addresses.

Does no I/O.

Private addresses and names are not used for matching, because machines in other networks may have the same ones.
"""

import ipaddress
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct

from consensus.store.state import State
from hivemind.cloud.addresses.driver import CandidateHost


class NodeNetworkReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node's report to the leader about its network, for one floating address.

    Attributes:
        addresses, macs: the IP and MAC addresses of its interfaces.
        bound_to: the single address that it listens on, or "" if it listens on all.
        problem: why it would not receive packets for the floating address, or "".
    """

    addresses: tuple[str, ...] = ()
    macs: tuple[str, ...] = ()
    bound_to: str = ""
    problem: str = ""


def match_nodes_to_hosts(
    state: State, provider: str, hosts: Sequence[CandidateHost], reports: Mapping[str, NodeNetworkReport]
) -> dict[str, CandidateHost]:
    """Map node IDs to their machines. A node that matches no machine, or several, is omitted.

    `reports` contains the reports of the nodes that responded, by node ID.
    """
    by_id = {host.id: host for host in hosts}
    by_mac = {mac: host for host in hosts for mac in host.macs}
    by_network = {ipaddress.ip_network(text, strict=False): host for host in hosts for text in host.public}
    lengths = {(network.version, network.prefixlen) for network in by_network}

    def find_owners(addresses: Collection[str]) -> set[CandidateHost]:
        parsed = [ipaddress.ip_address(text) for text in addresses if text not in state.addresses]
        around = (
            ipaddress.ip_network((address, length), strict=False)
            for address in parsed
            for version, length in lengths
            if version == address.version
        )
        return {by_network[network] for network in around if network in by_network}

    matched = {
        machine.node_id: by_id[machine.instance_id]
        for machine in state.cloud_machines.values()
        if machine.spec.provider == provider and machine.node_id in state.nodes and machine.instance_id in by_id
    }
    for node in state.nodes.values():
        report = reports.get(node.id, NodeNetworkReport())
        found = {by_mac[mac] for mac in report.macs if mac in by_mac}
        found = found or find_owners([node.facts.address, *report.addresses])
        if len(found) == 1:
            matched.setdefault(node.id, found.pop())
    return matched
