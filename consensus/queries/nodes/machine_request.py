"""Builds the Raft command that creates a cloud machine, together with its join token.

The token's secret is derived from the operation id, so every attempt to create the machine uses the same secret, and
only its hash needs to be stored.
"""

import hashlib
import hmac
import ipaddress

from msgspec.structs import replace

from consensus.commands import CreateCloudMachine
from consensus.model.cloud_machine import CloudMachine, Joining, MachineSpec
from consensus.model.join_token import JoinToken
from consensus.model.node import Node, NodeStatus
from consensus.store.state import State

JOIN_WITHIN_S = 1200.0
"""A machine that has not joined within this time is deleted. Slow instance types take 5 minutes, and package mirrors
may be slow.
"""
MAX_JOIN_SERVERS = 5


class UnreachableCluster(Exception):
    """New machines would be unable to reach any node. The message explains why."""


def make_create_machine_command(
    state: State,
    name: str,
    spec: MachineSpec,
    *,
    operation: str,
    key: bytes,
    now_s: float,
    scheme: str,
    joins: bool = True,
    created_by: str = "",
    pool: str = "",
) -> CreateCloudMachine:
    """Build the command that creates a cloud machine, with a join token if the machine is to join the cluster.

    Args:
        operation: a new UUID.
        key: the cluster's secret key for fingerprints.
        now_s: Unix time.
        scheme: the scheme of the nodes' API URLs.
        joins: whether the machine becomes a node.

    Raises:
        UnreachableCluster
    """
    machine = CloudMachine(name=name, spec=spec, operation=operation, created_at_s=now_s, pool=pool)
    if not joins:
        return CreateCloudMachine(machine=machine)
    nodes = list_nodes_to_join_through(state)
    token = JoinToken(
        id=hashlib.sha256(f"machine {operation}".encode()).hexdigest()[:10],
        secret_hash=hashlib.sha256(derive_join_token_secret(key, operation).encode()).hexdigest(),
        created_by=created_by,
        created_at_s=now_s,
        description=f"machine {name}",
        expires_at_s=now_s + JOIN_WITHIN_S,
        uses=1,
    )
    joining = Joining(
        token_id=token.id,
        servers=tuple(f"{scheme}://{_format_host(node)}:{node.facts.api_port}" for node in nodes),
        members=tuple(f"{_format_host(node)}:{node.facts.peer_port}" for node in nodes),
        until_s=now_s + JOIN_WITHIN_S,
    )
    return CreateCloudMachine(machine=replace(machine, joining=joining), token=token)


def derive_join_token_secret(key: bytes, operation: str) -> str:
    return hmac.new(key, f"join token of {operation}".encode(), hashlib.sha256).hexdigest()[:40]


def list_nodes_to_join_through(state: State) -> list[Node]:
    """Return the nodes that a new machine can contact to join the cluster. Raises UnreachableCluster."""
    ready = sorted((node for node in state.nodes.values() if node.status is NodeStatus.READY), key=lambda node: node.id)
    nodes = [node for node in ready if not node.draining and not _is_loopback(node.facts.address)]
    if not nodes:
        addresses = ", ".join(sorted({node.facts.address for node in ready})) or "none"
        raise UnreachableCluster(
            f"new machines cannot reach this cluster: the addresses of its nodes are {addresses}."
            " Start the daemons with an --advertise that machines reach"
        )
    return nodes[:MAX_JOIN_SERVERS]


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return address == "localhost"


def _format_host(node: Node) -> str:
    address = node.facts.address
    return f"[{address}]" if ":" in address else address
