"""Who asks for a name: the same name can mean different services to different containers. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.isolation import Isolation
from consensus.model.namespace import DEFAULT
from consensus.model.task import Task
from consensus.store import lookups
from consensus.store.state import State
from runtime.network.dns.addresses import in_overlay, list_nearby_tasks, task_at
from runtime.network.overlay.plan import node_addresses


class Client(Struct, frozen=True):
    """What the answers for a client depend on.

    Attributes:
        isolation: None for clients outside of containers, and for containers with the network of their node.
        neighbours: other namespaces with apps in its networks. Their names follow those of its own namespace.
        skips_other_tenants: for the first round of a lookup, in which `web.shop` means nothing of another tenant.
        task_id: the client's own task, if it is a container.
    """

    namespace: str = DEFAULT
    isolation: Isolation | None = None
    neighbours: tuple[str, ...] = ()
    skips_other_tenants: bool = False
    task_id: str = ""

    @property
    def key(self) -> str:
        """The same names exist for clients with the same key. Their addresses also depend on `task_id`."""
        if self.isolation is None:
            return self.namespace
        return " ".join((self.namespace, "internal" if self.is_internal else "", *sorted(self.isolation.joins)))

    @property
    def is_internal(self) -> bool:
        return self.isolation is not None and self.isolation.internal

    def may_reach(self, state: State, specs: Iterable[AppSpec]) -> bool:
        """Whether the client may connect to replicas of one of `specs`; true without any."""
        own = self.isolation
        others = [state.find_isolation(spec) for spec in specs]
        return own is None or not others or any(other is None or own.may_connect(other) for other in others)


EVERYBODY = Client()


class Clients:
    """The clients as of one version of the apps and services.

    Attributes:
        alike: whether a name means the same to all of them.
    """

    def __init__(self, state: State) -> None:
        is_restricted = "internal" in state.list_terms(lookups.APPS_BY_TRAIT)
        is_restricted |= any(tenant.isolates for tenant in state.tenants.values())
        is_restricted |= bool(state.clones) or state.is_rehearsal
        has_modes = "endpoint modes" in state.list_terms(lookups.APPS_BY_TRAIT)
        has_networks = bool(state.list_terms(lookups.BY_NETWORK["apps"]))
        has_qualified_names = any(state.list_terms(lookups.BY_BARE_NAME[table]) for table in ("services", "apps"))
        self.alike = not (has_qualified_names or has_networks or is_restricted or has_modes)

    def at(self, state: State, address: str) -> Client | None:
        """The client that has this address. None for a container that has just started, whose address is not in the
        state yet."""
        task = task_at(state, address)
        if task is None:
            of_nodes = (each for node in state.nodes.values() if node.subnet for each in node_addresses(node.subnet))
            return None if in_overlay(state, address) and address not in of_nodes else EVERYBODY
        return self.describe(state, task)

    def list_starting(self, state: State, address: str) -> list[Client]:
        """The different clients that may have got this address without the cluster knowing it yet."""
        starting = (self.describe(state, task) for task in list_nearby_tasks(state, address) if task.awaits_address)
        return list({client.key: client for client in starting}.values())

    def describe(self, state: State, task: Task) -> Client:
        """Return the client that the containers of `task` are."""
        spec = state.resolve_spec(task)
        near = {state.apps[name].spec.namespace for name in state.find(lookups.BY_NETWORK["apps"], *spec.networks)}
        neighbours = tuple(sorted(near - {spec.namespace}))
        return Client(spec.namespace, state.find_isolation(spec), neighbours, task_id=task.id)
