"""Identify the client of a DNS query, since one name can mean different services to different containers.

This module does no I/O.
"""

from collections.abc import Iterable

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import DEFAULT
from consensus.model.network_isolation import Isolation
from consensus.model.task import Task
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.network.dns.address_lookup import find_task_by_address, in_overlay, list_tasks_in_same_subnet
from runtime.network.overlay.plan import derive_node_own_addresses


class Client(Struct, frozen=True):
    """The properties of a DNS client that affect the answers it gets.

    Attributes:
        isolation: the client's network isolation; None outside containers, and for containers on the host network.
        neighbours: other namespaces that have apps in the client's networks. They are searched after the client's own
            namespace.
        networks: the client's networks.
        skips_other_tenants: whether a name such as `web.shop` must not match another tenant's resources. This is set
            for the first pass of a lookup, so that other tenants are searched last.
        task_id: the client's own task, if it is a container.
    """

    namespace: str = DEFAULT
    isolation: Isolation | None = None
    neighbours: tuple[str, ...] = ()
    skips_other_tenants: bool = False
    task_id: str = ""
    networks: tuple[str, ...] = ()

    @property
    def key(self) -> str:
        """A cache key: clients with the same key see the same names, though the addresses also depend on `task_id`."""
        if self.isolation is None:
            return self.namespace
        return " ".join(
            (self.namespace, "internal" if self.is_in_internal_network else "", *sorted(self.isolation.joins))
        )

    @property
    def is_in_internal_network(self) -> bool:
        return self.isolation is not None and self.isolation.internal

    def may_reach(self, state: State, specs: Iterable[AppSpec]) -> bool:
        """Return whether the client may connect to replicas of any of `specs`. True if `specs` is empty."""
        own = self.isolation
        others = [state.find_network_isolation(spec) for spec in specs]
        return own is None or not others or any(other is None or own.may_connect(other) for other in others)


DEFAULT_CLIENT = Client()


class ClientIdentifier:
    """Identifies DNS clients. An instance is valid until the cluster's apps or services change.

    Attributes:
        alike: whether every name means the same to all clients.
    """

    def __init__(self, state: State) -> None:
        is_restricted = "internal" in state.list_terms(secondary_indexes.APPS_BY_TRAIT)
        is_restricted |= any(tenant.is_network_isolated for tenant in state.tenants.values())
        is_restricted |= bool(state.clones) or state.is_restore_rehearsal
        has_modes = "endpoint modes" in state.list_terms(secondary_indexes.APPS_BY_TRAIT)
        has_networks = bool(state.list_terms(secondary_indexes.BY_NETWORK["apps"]))
        has_qualified_names = any(
            state.list_terms(secondary_indexes.BY_BARE_NAME[table]) for table in ("services", "apps")
        )
        self.alike = not (has_qualified_names or has_networks or is_restricted or has_modes)

    def find_by_address(self, state: State, address: str) -> Client | None:
        """Return the client that has this IP address.

        Returns None for a container that has just started, whose address is not in the cluster state yet.
        """
        task = find_task_by_address(state, address)
        if task is None:
            of_nodes = (
                each for node in state.nodes.values() if node.subnet for each in derive_node_own_addresses(node.subnet)
            )
            return None if in_overlay(state, address) and address not in of_nodes else DEFAULT_CLIENT
        return self.make_client_for_task(state, task)

    def list_starting_clients(self, state: State, address: str) -> list[Client]:
        """Return the distinct clients among the starting containers that might own this still unrecorded address."""
        starting = (
            self.make_client_for_task(state, task)
            for task in list_tasks_in_same_subnet(state, address)
            if task.awaits_address
        )
        return list({client.key: client for client in starting}.values())

    def make_client_for_task(self, state: State, task: Task) -> Client:
        """Return the `Client` for the containers of `task`."""
        spec = state.resolve_task_spec(task)
        near = {
            state.apps[name].spec.namespace for name in state.find(secondary_indexes.BY_NETWORK["apps"], *spec.networks)
        }
        neighbours = tuple(sorted(near - {spec.namespace}))
        isolation = state.find_network_isolation(spec)
        return Client(spec.namespace, isolation, neighbours, task_id=task.id, networks=tuple(spec.networks))
