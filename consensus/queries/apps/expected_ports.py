"""Infers the ports on which a service will probably listen, although no route or published port names them.

Other containers use these ports, such as the stack's own nginx or the clients of a database. Because they are only
inferred, they delay a replica's readiness for a limited time. `awaited_ports` covers the ports that must be open.
"""

import math

from msgspec import Struct

from consensus.log.feature_levels import INFERRED_PORTS
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.container_findings import MAX_RESTARTS, FindingKind
from consensus.model.task import Task, TaskState
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.store import secondary_indexes
from consensus.store.state import State


class ExpectedPorts(Struct, frozen=True, kw_only=True):
    """The information from which a node infers a replica's TCP ports.

    Attributes:
        replica: the replica's name, for messages.
        previous: the ports on which the app last listened; None at its first start.
        declared: the container ports in the spec, including the targets of routes.
        may_use_image: whether the image's `EXPOSE` ports may be used at the first start.
        is_postgres: whether the app is a managed PostgreSQL database.
        max_wait_s: an additional limit on the wait, derived from the deploy's timeout.
    """

    replica: str
    previous: frozenset[int] | None = None
    declared: frozenset[int] = frozenset()
    may_use_image: bool = False
    is_postgres: bool = False
    max_wait_s: float = math.inf


def collect_declared_ports(spec: AppSpec) -> frozenset[int]:
    return spec.routed_ports.union(port.container_port for port in spec.ports if port.protocol == "tcp")


def find_expected_ports(state: State, task: Task) -> ExpectedPorts | None:
    """Return what is known about the task's ports, or None if its node neither reports nor waits for them."""
    spec = state.specs[task.app, task.revision]
    if task.run or state.feature_level < INFERRED_PORTS or not (STACK_LABEL in spec.labels or spec.database):
        return None
    observed, deploy = state.observed_ports.get(task.app), find_deploy_in_progress(state, spec.namespace)
    declared, previous = collect_declared_ports(spec), None
    if observed is not None:
        # A port that was removed from the spec is probably closed now. If the spec lists no ports at all, nothing can
        # be concluded.
        withdrawn = set(observed.declared) - declared if declared else set()
        previous = frozenset(observed.ports).difference(withdrawn) or frozenset(observed.ports)
    return ExpectedPorts(
        replica=task.name,
        previous=previous,
        declared=declared,
        may_use_image=observed is None and not declared and not _may_be_worker(state, spec),
        is_postgres=spec.database is not None,
        max_wait_s=deploy.timeout_s / 2 if deploy is not None and deploy.timeout_s else math.inf,
    )


def awaits_inferred_port(task: Task) -> bool:
    """Return whether the replica is not serving only because its node is waiting for an inferred port."""
    status = task.status
    runs = task.wanted and status.state is TaskState.RUNNING and status.restart_count < MAX_RESTARTS
    return runs and status.find(FindingKind.INFERRED_PORT) is not None


def _may_be_worker(state: State, spec: AppSpec) -> bool:
    """Return whether the service may be a background worker that opens no port.

    That is assumed if no app depends on it and another service has the same image and command. Such images select their
    role with an environment variable.
    """
    if state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, spec.name):
        return False
    others = (state.apps[key].spec for key in state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, spec.namespace))
    return any(each.name != spec.name and each.image == spec.image and each.has_same_command(spec) for each in others)
