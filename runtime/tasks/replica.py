"""Decides when each container of one replica may start and stop. Pure.

A replica can have init containers and sidecars beside its main container. Each has a `TaskLifecycle` of its own, which
pulls, starts, probes and restarts it. This module only says whose turn it is. The containers start in this order, and
stop in reverse:

    holder → init containers, each to its end → sidecars, each until its startup check passes → main container

The holder is a small container whose network all others share, so that the network outlives their restarts. If the
holder itself is restarted, it has a new network: the others are stopped, and start again in the same order.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.findings import FindingKind, TaskFinding
from consensus.model.task import HOLDER, DesiredState, Health, TaskState, TaskStatus
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.health.checkup import adopt_verdict
from runtime.tasks.inputs import Desired
from runtime.tasks.side_specs import side_specs
from runtime.volumes.uses import ALIVE

MAIN = ""
"""Stands for the main container where the others have their names."""
AWAITS_CONTAINER = (TaskFinding(FindingKind.AWAITS_CONTAINER),)
"""The findings of a container that waits for another one."""


class Member(Protocol):
    """The lifecycle of one container."""

    @property
    def wanted(self) -> bool: ...

    @property
    def idle(self) -> bool: ...

    @property
    def container(self) -> ContainerState | None: ...

    @property
    def status(self) -> TaskStatus: ...


Members = Mapping[str, Member]
"""The lifecycles of a replica by the names of their containers; MAIN for the main one."""


class Network(Struct, frozen=True):
    """The network of one run of the holder."""

    engine_id: str
    started_at_s: float
    address: str


_NO_NETWORK = Network("", 0.0, "")


class Awaited(Struct, frozen=True):
    """Why a container must wait. `final`: what it waits for has failed for good."""

    message: str
    final: bool = False


class RunAgain(Struct, frozen=True):
    """The init container `name` must run again, because the replica has a new network."""

    name: str


class Halt(Struct, frozen=True):
    """The container `name` must be restarted, because its network is gone."""

    name: str
    engine_id: str


class Replica:
    """The order of one replica's containers.

    Attributes:
        desired: the replica as the cluster's state has it.
        specs: the specs of the containers beside the main one, in the order of their start.
        network: the present network; None before the holder has run.
    """

    def __init__(self, desired: Desired) -> None:
        self.desired = desired
        self.specs = side_specs(desired.spec, desired.task.run)
        self.network: Network | None = None
        self._order = (*self.specs, MAIN)
        self._inits = frozenset(side.name for side in desired.spec.init_containers)
        # The network that each container was started in.
        self._joined: dict[str, Network] = {}
        # The containers that have started or, for init containers, completed since the network exists.
        self._passed: set[str] = set()

    def follow(self, desired: Desired) -> None:
        """Note the newest row of the task. Its spec can have new versions of secrets, but the same containers."""
        if desired.spec is not self.desired.spec and desired.spec != self.desired.spec:
            self.specs = side_specs(desired.spec, desired.task.run)
        self.desired = desired

    def id_of(self, name: str) -> str:
        """The id of a container's lifecycle."""
        task_id = self.desired.task.id
        return labels.beside(task_id, name) if name else task_id

    def desired_of(self, name: str, *, main_ended: bool) -> Desired:
        """The input for the lifecycle of a further container.

        When the main container has ended for good, the others end too, but their logs stay.
        """
        task = self.desired.task
        ends = DesiredState.STOPPED if main_ended else DesiredState.RUNNING
        task = replace(
            task,
            id=self.id_of(name),
            desired_state=max(task.desired_state, ends),
            status=TaskStatus() if name == HOLDER else task.containers.get(name, TaskStatus()),
            run="",
            waits_for=None,
            containers={},
        )
        return Desired(
            task, self.specs[name], is_observed=self.desired.is_observed, has_mirrors=self.desired.has_mirrors
        )

    def look(self, members: Members) -> list[RunAgain | Halt]:
        """Note what has changed, and return what must happen outside of the lifecycles' own decisions."""
        present = _present_network(members)
        if present is None:
            return []
        if present != self.network:
            self.network, self._passed = present, set()
        main = members.get(MAIN)
        if main is not None and _alive(main) and self._has_joined(MAIN, main):
            self._passed.update(self.specs)
        steps: list[RunAgain | Halt] = []
        for name, member in members.items():
            if name == HOLDER or not member.idle:
                continue
            if self._has_joined(name, member):
                if self._is_through(name, member.status):
                    self._passed.add(name)
            elif member.container is not None and member.container.status in ALIVE:
                steps.append(Halt(name, member.container.engine_id))
            elif name in self._inits and name not in self._passed and member.wanted and member.status.final:
                # Users may have removed its container, as `docker container prune` does.
                steps.append(RunAgain(name))
        return steps

    def before_start(self, name: str, members: Members) -> Awaited | None:
        """Why the container must not start yet; None if it may."""
        if name == HOLDER:
            return None
        present = _present_network(members)
        if present is None or present != self.network:
            return self._awaited(HOLDER, members)
        for other in self._order[1 : self._order.index(name)]:
            if other not in self._passed:
                return self._awaited(other, members)
        return None

    def join(self, name: str) -> Network | None:
        """Note that the container is started now, and return the network that it joins; None for the holder."""
        if name == HOLDER or self.network is None:
            return None
        self._joined[name] = self.network
        return self.network

    def outlasts(self, name: str, members: Members) -> bool:
        """Whether the container must not be stopped yet, because another that started after it may still run."""
        later = self._order[self._order.index(name) + 1 :]
        return any(other in members and (_alive(members[other]) or not members[other].idle) for other in later)

    def is_cut_off(self, members: Members) -> bool:
        """Whether the main container runs while its network, or that of a sidecar, is gone."""
        main = members.get(MAIN)
        if main is None or not _alive(main) or self.network is None:
            return False
        if _present_network(members) != self.network:
            return True
        return any(
            _alive(member) and not self._has_joined(name, member) for name, member in members.items() if name != HOLDER
        )

    def statuses(self, members: Members) -> dict[str, TaskStatus]:
        """The statuses of the init containers and sidecars, for the cluster. The addresses are those of the replica.

        While the replica is cut off, the holder is among them, so that the replica gets no requests. It is also
        there while the main container does not run: packet rules and names need the address for the other containers.
        """
        known = self.desired.task.containers
        statuses = {name: members[name].status if name in members else known.get(name) for name in self.specs}
        reported = {
            name: replace(status, ip_address=None, ip6_address=None, port_map={})
            for name, status in statuses.items()
            if name != HOLDER and status is not None
        }
        holder = members[HOLDER].container if _present_network(members) is not None else None
        network = TaskStatus() if holder is None else TaskStatus(ip_address=holder.address, ip6_address=holder.address6)
        if self.is_cut_off(members):
            reported[HOLDER] = replace(network, state=TaskState.STARTING)
        elif network.ip_address is not None and MAIN in members and not _has_address(members[MAIN].status):
            reported[HOLDER] = replace(network, state=TaskState.RUNNING, health=Health.HEALTHY)
        return reported

    def _awaited(self, name: str, members: Members) -> Awaited:
        status = members[name].status if name in members else TaskStatus()
        kind = "network" if name == HOLDER else f"{'init container' if name in self._inits else 'sidecar'} {name}"
        # Its lifecycle may already know of a restart that `look` has not seen.
        failed = status.final and status.state is TaskState.FAILED
        # It may itself wait for another, which has just passed.
        message = "" if status.find(FindingKind.AWAITS_CONTAINER) else status.message
        return Awaited(f"{kind}: {message or status.state.word}", final=failed)

    def _is_through(self, name: str, status: TaskStatus) -> bool:
        """Whether the containers after this one may start."""
        if status.state is TaskState.COMPLETED:
            return name in self._inits or status.final
        if status.state is not TaskState.RUNNING or name in self._inits:
            return False
        if name == MAIN or (self.specs[name].startup_check is None and self.specs[name].post_start is None):
            return True
        return not adopt_verdict(status).awaits_startup

    def _has_joined(self, name: str, member: Member) -> bool:
        """Whether the container's latest run began in the present network.

        After a restart of the daemon, the times of the engine say so. Otherwise they are not used, because the clock
        may have been set back between two starts.
        """
        assert self.network is not None
        started_at_s = None if member.container is None else member.container.started_at_s
        if name not in self._joined and started_at_s is not None:
            self._joined[name] = self.network if started_at_s >= self.network.started_at_s else _NO_NETWORK
        return self._joined.get(name) == self.network


def _present_network(members: Members) -> Network | None:
    holder = members[HOLDER].container if HOLDER in members else None
    if holder is None or holder.status != "running" or holder.started_at_s is None:
        return None
    return Network(holder.engine_id, holder.started_at_s, holder.address or "")


def _has_address(status: TaskStatus) -> bool:
    return status.ip_address is not None and not status.state.terminal


def _alive(member: Member) -> bool:
    return member.container is not None and member.container.status in ALIVE
