"""Detects addresses that point at a cluster node itself, such as loopback, link-local and metadata addresses."""

import ipaddress
import re
from itertools import chain

from consensus.model.overlay_network import Network, in_ranges
from consensus.store.state import State

_NODE_RANGES = (
    "0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "::/127", "fe80::/10",
    # Docker's default bridge, and the metadata servers of Alibaba, Azure and AWS that are not link-local.
    "172.17.0.0/16", "100.100.100.200/32", "168.63.129.16/32", "fd00:ec2::/32",
)  # fmt: skip
_NUMERIC_HOST = re.compile(r"(.*\.)?([0-9]+|0x[0-9a-f]*)")
"""Resolvers interpret names such as ``127.1`` and ``0x7f000001`` as IP addresses."""


def is_node_address(state: State, host: str, *, at_port_of_apps: bool = False) -> bool:
    """Return whether `host`, an address or a name, is known to refer to a node or its local link.

    Names are not resolved. Set `at_port_of_apps` if the target port is one that nodes have opened for apps. The
    function then returns false for the nodes' public addresses.
    """
    host = host.strip("[]").partition("%")[0].rstrip(".").lower()
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost" or _NUMERIC_HOST.fullmatch(host) is not None
    text = str(getattr(address, "ipv4_mapped", None) or address)
    network = Network() if state.cluster is None else state.cluster.network
    # The first address of each overlay subnet belongs to its node.
    if in_ranges(chain(_NODE_RANGES, network.ranges, network.ranges6), text):
        return True
    return not at_port_of_apps and (
        text in state.addresses or any(node.facts.address == text for node in state.nodes.values())
    )
