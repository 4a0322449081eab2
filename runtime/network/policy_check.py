"""Enforce network isolation and network policies for connections through this node's userspace proxies.

The kernel checks the packets that it forwards (`nft/isolation`, `nft/policy_rules`), but to the kernel a proxied
connection appears to come from the node itself. This module does no I/O.
"""

import ipaddress
from collections.abc import Iterable, Sequence

from msgspec import Struct

from consensus.model.network_policy import Direction, NetworkPolicy, Peer
from consensus.model.task import Task
from consensus.store.state import State
from runtime.network.dns.address_lookup import parse_subnet_cached
from runtime.network.nft.input_sanitizing import parse_address_range
from runtime.network.nft.policy_rules import ContainerAddresses
from runtime.network.routes import Backend, Frontend, VirtualAddressPort


class AllowedClients(Struct, frozen=True):
    """The client IP addresses and ranges that network policies allow to connect to a set of containers.

    Attributes:
        admitted: the allowed addresses and ranges; None if all are allowed.
        refused: exceptions to `admitted`: the addresses of containers whose egress policies forbid the connection.
    """

    admitted: frozenset[str] | None = None
    refused: frozenset[str] = frozenset()


def find_allowed_clients(state: State, backends: Sequence[Backend]) -> AllowedClients:
    """Return the clients that may connect to all of `backends` (replicas of one app) through a node's TCP port."""
    if not state.network_policies or not backends:
        return AllowedClients()
    policies, addresses = (
        [policy.as_cluster_wide for policy in state.network_policies.values()],
        ContainerAddresses(state),
    )
    targets = {
        (task.app, task.revision, each.container_port): (task, each)
        for each in backends
        if (task := state.tasks.get(each.task_id))
    }
    admitted: frozenset[str] | None = None
    for task, backend in targets.values():
        found = _find_allowed_ingress_addresses(state, policies, addresses, task, backend.container_port)
        admitted = found if admitted is None else admitted if found is None else admitted & found
    closed = [policy.selector for policy in policies if policy.denies_by_default("egress")]
    return AllowedClients(
        admitted,
        frozenset(
            address
            for source, own in addresses.group_by_revision()
            if any(state.selector_matches_task(selector, source) for selector in closed)
            and not all(
                _do_policies_permit(
                    state,
                    policies,
                    "egress",
                    source,
                    (state.tasks.get(each.task_id), each.address),
                    "tcp",
                    each.container_port,
                )
                for each in backends
            )
            for address in own
        ),
    )


def _find_allowed_ingress_addresses(
    state: State, policies: Iterable[NetworkPolicy], addresses: ContainerAddresses, task: Task, port: int
) -> frozenset[str] | None:
    selecting = [
        policy
        for policy in policies
        if policy.denies_by_default("ingress") and state.selector_matches_task(policy.selector, task)
    ]
    if not selecting:
        return None
    admitted: set[str] = set()
    for rule in (rule for policy in selecting for rule in policy.rules("ingress")):
        if rule.ports and not any(range_.has("tcp", port) for range_ in rule.ports):
            continue
        if not rule.peers:
            return None
        for peer in rule.peers:
            admitted.update(map(str, _parse_ip_block(peer)))
            admitted.update(addresses.list_addresses_matching(peer.selector) if peer.selector is not None else [])
    return frozenset(admitted)


def may_connect(state: State, source: Task, target: Task, backend: Backend) -> bool:
    """Return whether networks, tenants and policies allow a TCP connection from `source` to `backend` of `target`."""
    own, other = (state.find_network_isolation(state.resolve_task_spec(task)) for task in (source, target))
    address = source.status.ip_address
    if own is None:
        # The source uses its node's network, or has no network at all.
        is_connected = state.resolve_task_spec(source).network_mode == "host"
    else:
        is_connected = not (own.confined or own.internal) if other is None else own.may_connect(other)
    if address is None or not is_connected:
        return False
    policies, port = [policy.as_cluster_wide for policy in state.network_policies.values()], backend.container_port
    may_leave = _do_policies_permit(state, policies, "egress", source, (target, backend.address), "tcp", port)
    return may_leave and _do_policies_permit(state, policies, "ingress", target, (source, address), "tcp", port)


class PolicyCheck:
    """Checks proxied connections against networks and network policies.

    The policies and the index of tasks by address are cached until their tables change.
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._indexed = State()
        self._by_address: dict[str, Task] = {}
        self._policies: list[NetworkPolicy] = []

    def allows(self, state: State, client: str, backend: Backend, frontend: Frontend) -> bool:
        """Return whether the IP address `client` may connect to `backend`.

        Processes on this node that run outside containers are always allowed.
        """
        if self._is_this_node(state, client):
            return True
        target = state.tasks.get(backend.task_id)
        if isinstance(frontend, VirtualAddressPort) and not self._is_allowed_by_isolation(state, client, target):
            return False
        if not backend.node_id and self._may_be_internal_only_client(state, client):
            return False
        if not state.network_policies:
            return True
        if _is_link_local(client):
            return False
        self._refresh_caches(state)
        policies = self._policies
        source, protocol, port = self._by_address.get(client), frontend.protocol, backend.container_port
        sources = self._list_tasks_awaiting_address(state, client) if source is None else [source]
        remote = target, backend.address
        if not all(_do_policies_permit(state, policies, "egress", each, remote, protocol, port) for each in sources):
            return False
        return target is None or _do_policies_permit(
            state, policies, "ingress", target, (source, client), protocol, port
        )

    def _refresh_caches(self, state: State) -> None:
        if self._indexed.tasks is not state.tasks:
            self._by_address = {address: task for task in state.tasks.values() for address in task.addresses if address}
        if self._indexed.network_policies is not state.network_policies:
            self._policies = [policy.as_cluster_wide for policy in state.network_policies.values()]
        self._indexed = state

    def _may_be_internal_only_client(self, state: State, client: str) -> bool:
        """Return whether `client` might be a container that is not allowed to reach anything outside the cluster."""
        self._refresh_caches(state)
        if (source := self._by_address.get(client)) is not None:
            sources = [source]
        elif _is_link_local(client):
            sources = [task for task in state.list_node_tasks(self._node_id) if not task.is_finished_job_attempt]
        else:
            sources = self._list_tasks_awaiting_address(state, client)
        isolations = (state.find_network_isolation(state.resolve_task_spec(task)) for task in sources)
        return any(each is not None and each.internal for each in isolations)

    def _is_allowed_by_isolation(self, state: State, client: str, target: Task | None) -> bool:
        """Return whether network isolation lets `client` reach `target` through a virtual address.

        `target` is None for an external endpoint. Only containers on this node can reach this node's proxy through a
        virtual address. A client with an unknown address is a container that has just started, and may be in any
        network.
        """
        other = None if target is None else state.find_network_isolation(state.resolve_task_spec(target))
        source = next((task for task in state.list_node_tasks(self._node_id) if task.addresses[0] == client), None)
        sources = self._list_tasks_awaiting_address(state, client) if source is None else [source]
        possible = [
            own for task in sources if (own := state.find_network_isolation(state.resolve_task_spec(task))) is not None
        ]
        if other is None:
            return not any(own.internal if target is None else own.sealed for own in possible)
        if other.admits is not None and (source is None or not possible):
            return False
        return all(own.may_connect(other) for own in possible)

    def _list_tasks_awaiting_address(self, state: State, client: str) -> list[Task]:
        """Return this node's starting tasks, any of which might own the still unknown address `client`."""
        node = state.nodes.get(self._node_id)
        subnets = () if node is None else (node.subnet, node.subnet6)
        if not any(subnet and ipaddress.ip_address(client) in parse_subnet_cached(subnet) for subnet in subnets):
            return []
        return [task for task in state.list_node_tasks(self._node_id) if task.awaits_address]

    def _is_this_node(self, state: State, client: str) -> bool:
        node = state.nodes.get(self._node_id)
        return ipaddress.ip_address(client).is_loopback or (node is not None and client == node.facts.address)


def _is_link_local(client: str) -> bool:
    """Return whether `client` is a link-local IPv6 address.

    Such a client could be any container on this node, because their link-local addresses are not recorded.
    """
    return ":" in client and ipaddress.ip_address(client).is_link_local


def _do_policies_permit(
    state: State,
    policies: Iterable[NetworkPolicy],
    direction: Direction,
    task: Task,
    remote: tuple[Task | None, str],
    protocol: str,
    port: int,
) -> bool:
    """Return whether the policies that select `task` permit traffic in `direction` with `remote`.

    `remote` is the task at the other end (None if it is not a container) and its address.
    """
    selecting = [
        policy
        for policy in policies
        if policy.denies_by_default(direction) and state.selector_matches_task(policy.selector, task)
    ]
    if not selecting:
        return True
    return any(
        (not rule.ports or any(range_.has(protocol, port) for range_ in rule.ports))
        and (not rule.peers or any(_matches_policy_peer(state, peer, *remote) for peer in rule.peers))
        for policy in selecting
        for rule in policy.rules(direction)
    )


def _matches_policy_peer(state: State, peer: Peer, task: Task | None, address: str) -> bool:
    if peer.selector is not None:
        return task is not None and state.selector_matches_task(peer.selector, task)
    return any(ipaddress.ip_address(address) in network for network in _parse_ip_block(peer))


def _parse_ip_block(peer: Peer) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """Parse a policy peer's IP block. An invalid range allows nobody, as in the kernel's rules, which report it."""
    try:
        return [] if peer.ip_block is None else [parse_address_range(peer.ip_block)]
    except ValueError:
        return []
