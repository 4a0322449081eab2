"""Finds the container networks that need fences, and performs the steps of a lease renewal.

A fence blocks a replica's traffic when the lease on its volumes expires. All side effects and clock reads go through
the `FencingKernel`, so this code can run in a simulation. The methods block, and must be called one at a time. Times
may come from any monotonic clock.
"""

import math
from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.task import NETWORK_HOLDER
from consensus.model.volume_copies import is_pooled
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.volumes.fence.interface import Fence, FenceError, FencingKernel, LeaseTimer
from runtime.volumes.fence.plan import FencePlan, do_grants_cover_copies
from runtime.volumes.mounting.usage_tracker import ALIVE


class FencedNetwork(Struct, frozen=True, kw_only=True):
    """A replica's network namespace and its fence.

    Attributes:
        engine_ids: the containers that run in the network.
        needed: the engine names of the volumes that it needs a lease on. `enforced` lists the volumes that its fence
            currently covers.
        open_until_s: when its lease expires.
        reopened_at_s: when a new lease last unblocked its traffic.
        lease_s: the length of the last lease that this daemon wrote; None while the fence is from an earlier daemon.
        problem: why the last step of a renewal failed.
    """

    fence: Fence
    task_id: str
    engine_ids: frozenset[str] = frozenset()
    needed: frozenset[str] = frozenset()
    enforced: frozenset[str]
    open_until_s: float
    reopened_at_s: float = -math.inf
    lease_s: float | None = None
    problem: str = ""

    def is_traffic_blocked(self, now_s: float) -> bool:
        return bool(self.enforced) and now_s >= self.open_until_s


class LeaseRenewal(Struct, frozen=True):
    """A lease renewal in progress: one timer of `length_s` per network, each started after `began_at_s`."""

    began_at_s: float
    length_s: float
    timers: Mapping[int, LeaseTimer]


class FenceFailure(Struct, frozen=True):
    """Why a replica's network could not be found, or its fence not lifted.

    `needed` holds the engine names of the volumes that the network needs a lease on.
    """

    needed: frozenset[str]
    problem: str


class FencedNetworks:
    """Tracks the fenced networks of one node. Attributes are replaced atomically, so other threads may read them.

    Attributes:
        by_number: the networks that have or need a fence.
        failures: the failures from the last call of `follow`, by task ID.
    """

    def __init__(self, kernel: FencingKernel) -> None:
        self._kernel = kernel
        self.by_number: Mapping[int, FencedNetwork] = {}
        self.failures: Mapping[str, FenceFailure] = {}

    def follow(
        self,
        plan: FencePlan,
        containers: Iterable[ContainerState],
        starting: Mapping[str, frozenset[str]],
        now_s: float,
        *,
        searches: bool,
    ) -> None:
        """Determine which leases each network needs, and lift unneeded fences. New fences are created by a renewal.

        Args:
            containers: all containers on this node.
            starting: the fenced volumes of containers that are about to start, by task ID.
            searches: whether to also look for fences that are not in the plan, left by an earlier daemon.
        """
        replicas: dict[str, list[ContainerState]] = {}
        for container in containers:
            if container.status in ALIVE and labels.TASK in container.labels:
                replicas.setdefault(labels.get_parent_task_id(container.labels[labels.TASK]), []).append(container)
        by_task = plan.map_fenced_copies_by_task()
        known_tasks = {network.task_id for network in self.by_number.values()}
        opened, found, failures = dict(self.by_number), dict[int, FencedNetwork](), dict[str, FenceFailure]()
        for task_id, members in replicas.items():
            mounted = frozenset[str]().union(*(each.writes | each.reads for each in members))
            planned = by_task.get(task_id, frozenset()) | starting.get(task_id, frozenset())
            needed = plan.choose(enforced=frozenset(), mounted=mounted, planned=planned)
            if not (needed or task_id in known_tasks or (searches and _may_have_fence(members, mounted))):
                continue
            for container in members:
                try:
                    number = self._open_container_network(container, task_id, opened, now_s)
                    network = found.get(number) or replace(opened[number], engine_ids=frozenset())
                    found[number] = replace(network, engine_ids=network.engine_ids | {container.engine_id})
                except FenceError as error:
                    failures[task_id] = FenceFailure(needed, str(error))
            for number, network in opened.items():
                # After a failure, it is not known which networks are gone.
                if network.task_id == task_id and (number in found or task_id in failures):
                    network = found.get(number) or replace(network, engine_ids=frozenset())
                    chosen = plan.choose(enforced=network.enforced, mounted=mounted, planned=planned)
                    found[number] = replace(network, needed=chosen)
        for number, network in list(found.items()):
            try:
                if not network.needed:
                    if network.enforced:
                        network.fence.lift()
                    del found[number]
            except FenceError as error:
                failures[network.task_id] = FenceFailure(frozenset(), str(error))
        self.by_number, self.failures = found, failures
        for number in opened.keys() - found.keys():
            opened[number].fence.release()

    def _open_container_network(
        self, container: ContainerState, task_id: str, opened: dict[int, FencedNetwork], now_s: float
    ) -> int:
        """Return the ID of the container's network, adding the network to `opened` if necessary."""
        number = self._kernel.identify_network(container)
        if number not in opened:
            fence = self._kernel.open(container, number)
            try:
                enforced = fence.read()
            except FenceError:
                fence.release()
                raise
            until_s = now_s + enforced.rest_s
            opened[number] = FencedNetwork(
                fence=fence, task_id=task_id, enforced=enforced.volumes, open_until_s=until_s
            )
        return number

    def begin(self, length_s: float, now_s: float) -> LeaseRenewal:
        """Start a renewal by starting a timer in each network. Ask the leader only after this has returned."""
        timers, networks = {}, dict(self.by_number)
        for number, network in self.by_number.items():
            try:
                if network.needed:
                    timers[number] = network.fence.start_timer(length_s)
            except FenceError as error:
                networks[number] = replace(network, problem=str(error))
        self.by_number = networks
        return LeaseRenewal(now_s, length_s, timers)

    def finish(self, renewal: LeaseRenewal, grants: Mapping[str, float], armed: frozenset[str], now_s: float) -> None:
        """Switch the networks that `grants` covers to their new timers. `grants` is empty if nobody responded.

        Other networks keep the rest of their leases. A network that has no fence yet is blocked only if it mounts
        `armed` volumes, which must never be served without a lease. That way, setting up a fence does not interrupt the
        network's traffic.
        """
        networks = dict(self.by_number)
        for number, timer in renewal.timers.items():
            network = networks[number]
            if do_grants_cover_copies(network.needed, grants, renewal.length_s):
                chosen, until_s = timer, renewal.began_at_s + renewal.length_s
            elif not armed.isdisjoint(network.needed - network.enforced):
                chosen, until_s = None, now_s
            else:
                continue
            try:
                network.fence.enforce(network.needed, chosen)
            except FenceError as error:
                networks[number] = replace(network, problem=str(error))
                continue
            networks[number] = replace(
                network,
                enforced=network.needed,
                open_until_s=until_s,
                reopened_at_s=now_s if network.is_traffic_blocked(now_s) else network.reopened_at_s,
                lease_s=0.0 if chosen is None else renewal.length_s,
                problem="",
            )
        self.by_number = networks

    def find_fencing_problem(self, volumes: frozenset[str]) -> str:
        """Return why a replica with one of these volumes cannot be fenced, or "" if no problem is known."""
        known: list[FenceFailure | FencedNetwork] = [*self.failures.values(), *self.by_number.values()]
        return next((each.problem for each in known if each.problem and each.needed & volumes), "")

    def are_leases_enforced(self, volumes: frozenset[str], longest_s: float) -> bool:
        """Return whether all replicas with one of these volumes have fences with leases of at most `longest_s`."""
        networks = (each for each in self.by_number.values() if each.needed & volumes)
        return not self.find_fencing_problem(volumes) and all(
            each.needed == each.enforced and each.lease_s is not None and each.lease_s <= longest_s for each in networks
        )

    def release(self) -> None:
        """Close the handles to all networks, leaving their fences in place."""
        networks, self.by_number, self.failures = self.by_number, {}, {}
        for network in networks.values():
            network.fence.release()


def _may_have_fence(members: Iterable[ContainerState], mounted: Iterable[str]) -> bool:
    names = (labels.side_container_name(each.labels[labels.TASK]) for each in members)
    return NETWORK_HOLDER in names or any(map(is_pooled, mounted))
