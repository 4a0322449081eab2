"""Orders the starts and stops of the containers in one replica. Does no I/O.

A replica can have init containers and sidecars besides its main container. Each has its own `TaskLifecycle`, which
pulls, starts, probes and restarts it. This module decides only the order. The containers start as follows, and stop in
reverse:

    holder → init containers, each to completion → sidecars, each until its startup check passes → main container

The holder is a small container, like Kubernetes' pause container, whose network namespace all others share, so that the
network survives their restarts. If the holder itself restarts, it has a new namespace, so the others are stopped and
started again in the same order.
"""

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.container_findings import FindingKind, TaskFinding
from consensus.model.task import NETWORK_HOLDER, DesiredState, Health, TaskState, TaskStatus
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.health.aggregation import restore_verdict_from_status
from runtime.tasks.lifecycle_inputs import TaskAssigned
from runtime.tasks.sidecar_specs import make_side_container_specs
from runtime.volumes.mounting.usage_tracker import ALIVE

MAIN = ""
"""The name that stands for the main container."""
AWAITS_CONTAINER = (TaskFinding(FindingKind.AWAITS_CONTAINER),)
"""The findings of a container that waits for another one."""


class ContainerLifecycle(Protocol):
    """The view of one container's lifecycle that the ordering needs."""

    @property
    def wanted(self) -> bool: ...

    @property
    def idle(self) -> bool: ...

    @property
    def container(self) -> ContainerState | None: ...

    @property
    def status(self) -> TaskStatus: ...


Members = Mapping[str, ContainerLifecycle]
"""The lifecycles of a replica, by container name. The main container's key is `MAIN`."""


class NetworkNamespace(Struct, frozen=True):
    """The network namespace of one run of the holder.

    The holder is the pause container whose network the replica's containers share.
    """

    engine_id: str
    started_at_s: float
    address: str


_NO_NETWORK = NetworkNamespace("", 0.0, "")


class StartBlocker(Struct, frozen=True):
    """The reason why a container must wait. `final` means that the container it waits for has failed permanently."""

    message: str
    final: bool = False


class RerunInitContainer(Struct, frozen=True):
    """The init container `name` must run again, because the replica has a new network."""

    name: str


class StopForRestart(Struct, frozen=True):
    """The container `name` must be restarted, because its network is gone."""

    name: str
    engine_id: str


class ContainerStartStopOrder:
    """Tracks the start and stop order of one replica's containers.

    Attributes:
        desired: the replica's task and spec from the cluster state.
        specs: the specs of all containers except the main one, in start order.
        network: the current network namespace. None before the holder has run.
    """

    def __init__(self, desired: TaskAssigned) -> None:
        self.desired = desired
        self.specs = make_side_container_specs(desired.spec, desired.task.run)
        self.network: NetworkNamespace | None = None
        self._order = (*self.specs, MAIN)
        self._inits = frozenset(side.name for side in desired.spec.init_containers)
        # The network that each container was started in.
        self._joined: dict[str, NetworkNamespace] = {}
        # The containers that have started (or, for init containers, completed) in the current network.
        self._passed: set[str] = set()

    def set_desired_state(self, desired: TaskAssigned) -> None:
        """Update the desired state. The new spec may have new versions of secrets, but has the same containers."""
        if desired.spec is not self.desired.spec and desired.spec != self.desired.spec:
            self.specs = make_side_container_specs(desired.spec, desired.task.run)
        self.desired = desired

    def get_lifecycle_id(self, name: str) -> str:
        """Return the lifecycle id of the named container."""
        task_id = self.desired.task.id
        return labels.side_container_id(task_id, name) if name else task_id

    def make_side_container_assignment(self, name: str, *, main_ended: bool) -> TaskAssigned:
        """Return the `TaskAssigned` input for the lifecycle of a container other than the main one.

        Once the main container has ended permanently, the others are stopped too, but not removed, so their logs
        remain.
        """
        task = self.desired.task
        ends = DesiredState.STOPPED if main_ended else DesiredState.RUNNING
        task = replace(
            task,
            id=self.get_lifecycle_id(name),
            desired_state=max(task.desired_state, ends),
            status=TaskStatus() if name == NETWORK_HOLDER else task.containers.get(name, TaskStatus()),
            run="",
            waits_for=None,
            containers={},
        )
        return TaskAssigned(
            task,
            self.specs[name],
            is_observed=self.desired.is_observed,
            has_mirrors=self.desired.has_mirrors,
            probe_hosts=self.desired.probe_hosts,
        )

    def plan_restarts_for_new_network(self, members: Members) -> list[RerunInitContainer | StopForRestart]:
        """Record the containers' progress, and return the restarts needed because the network has changed.

        The individual lifecycles cannot decide these restarts themselves.
        """
        present = _find_current_network(members)
        if present is None:
            return []
        if present != self.network:
            self.network, self._passed = present, set()
        main = members.get(MAIN)
        if main is not None and _is_alive(main) and self._is_in_current_network(MAIN, main):
            self._passed.update(self.specs)
        steps: list[RerunInitContainer | StopForRestart] = []
        for name, member in members.items():
            if name == NETWORK_HOLDER or not member.idle:
                continue
            if self._is_in_current_network(name, member):
                if self._allows_next_container_start(name, member.status):
                    self._passed.add(name)
            elif member.container is not None and member.container.status in ALIVE:
                steps.append(StopForRestart(name, member.container.engine_id))
            elif name in self._inits and name not in self._passed and member.wanted and member.status.final:
                # Users may have removed its container, as `docker container prune` does.
                steps.append(RerunInitContainer(name))
        return steps

    def find_start_blocker(self, name: str, members: Members) -> StartBlocker | None:
        """Return why the container must not start yet, or None if it may start."""
        if name == NETWORK_HOLDER:
            return None
        present = _find_current_network(members)
        if present is None or present != self.network:
            return self._make_start_blocker(NETWORK_HOLDER, members)
        for other in self._order[1 : self._order.index(name)]:
            if other not in self._passed:
                return self._make_start_blocker(other, members)
        return None

    def join(self, name: str) -> NetworkNamespace | None:
        """Record that the container is starting, and return the network that it joins, or None for the holder."""
        if name == NETWORK_HOLDER or self.network is None:
            return None
        self._joined[name] = self.network
        return self.network

    def must_wait_to_stop(self, name: str, members: Members) -> bool:
        """Return whether the container's stop must wait, because one that started after it may still be running."""
        later = self._order[self._order.index(name) + 1 :]
        return any(other in members and (_is_alive(members[other]) or not members[other].idle) for other in later)

    def has_lost_network(self, members: Members) -> bool:
        """Return whether the main container is running although it, or a sidecar, has lost its network namespace."""
        main = members.get(MAIN)
        if main is None or not _is_alive(main) or self.network is None:
            return False
        if _find_current_network(members) != self.network:
            return True
        return any(
            _is_alive(member) and not self._is_in_current_network(name, member)
            for name, member in members.items()
            if name != NETWORK_HOLDER
        )

    def map_side_container_statuses(self, members: Members) -> dict[str, TaskStatus]:
        """Return the statuses of the init containers and sidecars, to report to the cluster.

        They carry no addresses, since those belong to the replica. The status of the holder (pause container) is
        included in two cases. One is while the replica has lost its network, so that the replica gets no requests. The
        other is while the main container is not running, because firewall rules and DNS need the address for the other
        containers.
        """
        known = self.desired.task.containers
        statuses = {name: members[name].status if name in members else known.get(name) for name in self.specs}
        reported = {
            name: replace(status, ip_address=None, ip6_address=None, port_map={})
            for name, status in statuses.items()
            if name != NETWORK_HOLDER and status is not None
        }
        holder = members[NETWORK_HOLDER].container if _find_current_network(members) is not None else None
        network = TaskStatus() if holder is None else TaskStatus(ip_address=holder.address, ip6_address=holder.address6)
        if self.has_lost_network(members):
            reported[NETWORK_HOLDER] = replace(network, state=TaskState.STARTING)
        elif network.ip_address is not None and MAIN in members and not _has_address(members[MAIN].status):
            reported[NETWORK_HOLDER] = replace(network, state=TaskState.RUNNING, health=Health.HEALTHY)
        return reported

    def _make_start_blocker(self, name: str, members: Members) -> StartBlocker:
        status = members[name].status if name in members else TaskStatus()
        kind = (
            "network" if name == NETWORK_HOLDER else f"{'init container' if name in self._inits else 'sidecar'} {name}"
        )
        # Its lifecycle may already know of a restart that `plan_restarts_for_new_network` has not seen.
        failed = status.final and status.state is TaskState.FAILED
        # That container may itself still show a wait for another one that has just passed, so omit its message.
        message = "" if status.find(FindingKind.AWAITS_CONTAINER) else status.message
        return StartBlocker(f"{kind}: {message or status.state.api_name}", final=failed)

    def _allows_next_container_start(self, name: str, status: TaskStatus) -> bool:
        """Return whether this container has progressed far enough for the following ones to start."""
        if status.state is TaskState.COMPLETED:
            return name in self._inits or status.final
        if status.state is not TaskState.RUNNING or name in self._inits:
            return False
        if name == MAIN or (self.specs[name].startup_check is None and self.specs[name].post_start is None):
            return True
        return not restore_verdict_from_status(status).awaits_startup

    def _is_in_current_network(self, name: str, member: ContainerLifecycle) -> bool:
        """Return whether the container's latest run started in the current network.

        The engine's start times are used only after a daemon restart, because the clock may have been set back between
        two starts.
        """
        assert self.network is not None
        started_at_s = None if member.container is None else member.container.started_at_s
        if name not in self._joined and started_at_s is not None:
            self._joined[name] = self.network if started_at_s >= self.network.started_at_s else _NO_NETWORK
        return self._joined.get(name) == self.network


def _find_current_network(members: Members) -> NetworkNamespace | None:
    holder = members[NETWORK_HOLDER].container if NETWORK_HOLDER in members else None
    if holder is None or holder.status != "running" or holder.started_at_s is None:
        return None
    return NetworkNamespace(holder.engine_id, holder.started_at_s, holder.address or "")


def _has_address(status: TaskStatus) -> bool:
    return status.ip_address is not None and not status.state.terminal


def _is_alive(member: ContainerLifecycle) -> bool:
    return member.container is not None and member.container.status in ALIVE
