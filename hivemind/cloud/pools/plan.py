"""The node pool autoscaler's planner: decide which machines to create, replace or delete. Does no I/O.

It also explains to users why a pool is not scaling further.
"""

import math
from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from consensus.commands import AnyCommand, DeleteCloudMachine, ReportNodePool
from consensus.model.alert import AlertKind, Severity
from consensus.model.cloud_machine import CloudMachine, MachinePhase
from consensus.model.node import Node, NodeStatus
from consensus.model.node_pool import HOURS_PER_MONTH, NodePool, NodePoolReport
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.queries.nodes.machine_request import UnreachableCluster, list_nodes_to_join_through
from consensus.store.state import State
from hivemind.cloud.pools import failure_backoff, node_estimates
from hivemind.cloud.pools.node_estimates import Types
from hivemind.cloud.pools.scale_down import (
    ScaleDownSimulation,
    describe_data_at_risk,
    explain_why_node_is_kept,
    has_running_jobs,
    keeps_raft_majority,
)
from hivemind.cloud.pools.scale_up import UnplacedTaskSimulation
from hivemind.orchestrator.nodes import mass_loss

_NODES_PER_CONCURRENT_REMOVAL = 5
"""At most one in this many ready nodes is removed at a time."""
_MAX_SPARE_MACHINES = 20
_MAX_REMOVAL_CANDIDATES = 40
"""The maximum number of machines to test for removal per plan, emptiest first.

Each test takes a few milliseconds in a large cluster.
"""


class PlannerInputs(Struct, frozen=True, kw_only=True):
    """The planner's inputs that are not in the replicated state.

    Attributes:
        types: the providers' instance types.
        troubles: why a provider's instance types are unknown, by provider name.
        voters: the IDs of the Raft voters.
        cpu_use: each node's CPU utilisation as a fraction, by node ID.
    """

    types: Types = {}
    troubles: Mapping[str, str] = {}
    voters: Collection[str] = ()
    cpu_use: Mapping[str, float] = {}


class PlannerMemory(Struct, frozen=True, kw_only=True):
    """Timestamps that the leader carries from one plan to the next. A new leader starts without them.

    Both fields map machine names to Unix times.

    Attributes:
        spare_since: when the machine became unneeded.
        gone_since: when the machine's node was first seen not to be a cluster member.
    """

    spare_since: Mapping[str, float] = {}
    gone_since: Mapping[str, float] = {}


class AutoscalingPlan(Struct, frozen=True, kw_only=True):
    """The planner's result. `creations` is the number of machines to create, by pool name."""

    creations: Mapping[str, int] = {}
    commands: list[AnyCommand] = []
    memory: PlannerMemory = PlannerMemory()


def plan_autoscaling(state: State, known: PlannerInputs, memory: PlannerMemory, now_s: float) -> AutoscalingPlan:
    """Plan the next changes to all node pools. `now_s` is the Unix time."""
    if mass_loss.is_rescheduling_paused(state):
        # Many nodes are lost at once. They will probably return, and the data about the others may be wrong.
        return AutoscalingPlan()
    pools = [_PoolPlanner(state, known, pool, now_s) for _, pool in sorted(state.node_pools.items())]
    pools.sort(key=lambda pool: (pool.price or math.inf, pool.row.name))
    gone = _plan_lost_machine_deletion(state, pools, memory, now_s)
    waiting = (
        UnplacedTaskSimulation(state, node_estimates.simulate_not_yet_joined_nodes(state, known.types), now_s)
        if pools
        else None
    )
    for pool in pools:
        assert waiting is not None
        if not pool.has_lost:
            pool.plan_scale_up(waiting)
    spare: Mapping[str, float] = {}
    if any(pool.removable_machine_count for pool in pools):
        spare = _plan_scale_down(state, known, pools, memory, now_s)
    commands = [command for pool in pools for command in pool.commands]
    problems = {pool.row.name: pool.alert_problem for pool in pools if pool.alert_problem is not None}
    commands += _plan_pool_alerts(state, problems, now_s)
    return AutoscalingPlan(
        creations={pool.row.name: pool.creates for pool in pools if pool.creates},
        commands=[*commands, *(report for pool in pools if (report := pool.make_status_report()) is not None)],
        memory=PlannerMemory(spare_since=spare, gone_since=gone),
    )


class _PoolPlanner:
    """The working state of one pool during planning.

    Attributes:
        count: the number of its machines, excluding those being deleted.
        has_lost: whether this plan gave up on one of its machines. The next plan counts that as a failed attempt.
        lacks: whether there are unplaced tasks that would fit on a new machine of this pool.
        creates: the number of machines to create.
        reasons: messages that explain why the pool cannot do more.
        doings: messages that describe what the pool is doing.
    """

    def __init__(self, state: State, known: PlannerInputs, row: NodePool, now_s: float) -> None:
        self._state = state
        self._known = known
        self._now_s = now_s
        self.row = row
        self.machines = [each for _, each in sorted(state.cloud_machines.items()) if each.pool == row.name]
        self.present = [each for each in self.machines if each.counts]
        self.count = len(self.present)
        self.joining = sum(not each.node_id for each in self.present)
        self._trials = failure_backoff.compute_pool_backoff(state, self.machines, now_s)
        self._offer = known.types.get((row.provider, row.instance_type))
        self._reported = state.pool_reports.get(row.name)
        if self._reported is not None and self._reported.instance_type != row.instance_type:
            self._reported = None
        # Fall back to the last reported price if the provider currently gives none.
        told = [each for each in (self._offer, self._reported) if each and each.hourly_price is not None]
        self._told_price = told[0].hourly_price if told else None
        self._currency = told[0].currency if told else ""
        self.price = row.hourly_price or self._told_price
        self.has_lost = False
        self.lacks = False
        self.creates = 0
        self.commands: list[AnyCommand] = [DeleteCloudMachine(name=name) for name in self._trials.overcome]
        self.reasons: list[str] = []
        self.doings: list[str] = []

    @property
    def removable_machine_count(self) -> int:
        """The number of machines that may be removed.

        Unplaced tasks that are waiting for another pool's machine do not reduce this number. If they fitted on this
        pool's machines, they would already run there.
        """
        return 0 if self.lacks or self.joining or self.creates else max(0, self.count - self.row.min)

    @property
    def alert_problem(self) -> ObservedProblem | None:
        if not self.reasons:
            return None
        name = self.row.name
        return ObservedProblem(Severity.WARNING, f"node-pool/{name}", f"node pool {name}: {'; '.join(self.reasons)}")

    def delete(self, machine: CloudMachine, reason: str, *, failed: bool = False) -> None:
        # Never force the deletion: only a user may decide to give up a machine's data.
        self.commands.append(DeleteCloudMachine(name=machine.name, reason=reason, failed=failed))
        self.has_lost |= failed
        self.present.remove(machine)
        self.count -= 1

    # -- scale-up

    def plan_scale_up(self, waiting: UnplacedTaskSimulation) -> None:
        """Plan new machines to reach the pool's `min`, and then more for the tasks that still do not fit."""
        pending = [each for each in self.present if each.phase is MachinePhase.PENDING and each.message]
        self.reasons += [f"machine {each.name} is not created yet: {each.message}" for each in pending]
        most, bound = self._compute_max_machines()
        room = max(0, most - self.count)
        missing = max(0, self.row.min - self.count)
        least = min(missing, room)
        obstacle = self._find_creation_blocker()
        if not obstacle:
            waiting.add_expected_nodes(self._simulate_new_nodes(0, least))
        helped, more = waiting.estimate_placed_tasks_and_nodes(self._simulate_new_nodes(least, max(1, room - least)))
        self.lacks = helped > 0
        lacking = f"{_format_unplaced_count(helped)} a place that a machine would give" if helped else ""
        if not missing and not helped:
            if waiting.left and not self._simulate_new_nodes(0, 1):
                self.reasons.append(
                    f"the size of {self.row.instance_type} is unknown{self._explain_unknown_instance_type()}"
                )
            elif self._trials.message:
                self.doings.append(self._trials.message)
            return
        if obstacle:
            self.reasons += filter(None, (obstacle, lacking))
            return
        self.creates = least + min(more, room - least)
        if self._trials.one_at_a_time:
            self.creates = min(self.creates, max(0, 1 - self.joining))
        if self._trials.message:
            self.reasons.append(self._failure_message)
        if self.creates:
            waiting.add_expected_nodes(self._simulate_new_nodes(least, self.creates - least))
            self.doings.append(
                f"creates {_format_machine_count(self.creates)}: " + (lacking or f"min is {self.row.min}")
            )
        elif missing > room or (helped and not room):
            self.reasons.append(f"{lacking or f'min is {self.row.min}'}, but {bound}")

    def _simulate_new_nodes(self, first: int, count: int) -> list[Node]:
        return node_estimates.simulate_new_nodes(self._state, self.row, self._known.types, first, max(0, count))

    def _compute_max_machines(self) -> tuple[int, str]:
        """Return the pool's maximum number of machines, and a description of the limit that applies."""
        row = self.row
        if row.monthly_cost_limit is not None and self.price:
            affordable = int(min(row.max, row.monthly_cost_limit / (self.price * HOURS_PER_MONTH) + 1e-9))
            if affordable < row.max:
                return (
                    affordable,
                    f"monthly_cost_limit ({row.monthly_cost_limit:g}) allows {_format_machine_count(affordable)}",
                )
        return row.max, f"max is {row.max}"

    def _find_creation_blocker(self) -> str:
        """Return why no machine can be created now, or "" if one can."""
        if self.row.monthly_cost_limit is not None and self.price is None:
            return f"the price of {self.row.instance_type} is unknown{self._explain_unknown_instance_type()}"
        try:
            list_nodes_to_join_through(self._state)
        except UnreachableCluster as error:
            return str(error)
        return self._failure_message if self._now_s < self._trials.next_at_s else ""

    @property
    def _failure_message(self) -> str:
        return f"{self._trials.message}; {self._trials.then}"

    def _explain_unknown_instance_type(self) -> str:
        provider = self.row.provider
        if trouble := self._known.troubles.get(provider):
            return f": {trouble}"
        return f", because {provider} does not {'offer' if self._offer is None else 'report'} it"

    # -- the report

    def make_status_report(self) -> ReportNodePool | None:
        """Return a command that records the pool's status, or None if the status is unchanged."""
        row = self.row
        facts = node_estimates.estimate_node_facts(self._state, row.provider, row.instance_type, {})
        new = NodePoolReport(
            name=row.name,
            message="; ".join((*self.doings, *self.reasons)),
            is_problem=bool(self.reasons),
            instance_type=row.instance_type,
            hourly_price=self._told_price,
            currency=self._currency,
            facts=facts,
        )
        return None if new == self._state.pool_reports.get(row.name) else ReportNodePool(new)


def _format_machine_count(count: int) -> str:
    return f"{count} machine{'' if count == 1 else 's'}"


def _format_unplaced_count(count: int) -> str:
    return "1 container lacks" if count == 1 else f"{count} containers lack"


# -- lost machines


def _plan_lost_machine_deletion(
    state: State, pools: list[_PoolPlanner], memory: PlannerMemory, now_s: float
) -> dict[str, float]:
    """Plan the deletion of machines whose nodes are permanently lost. Scale-up replaces them as needed.

    Returns the new `PlannerMemory.gone_since`, for the machines whose nodes are no longer cluster members.
    """
    gone: dict[str, float] = {}
    for pool in pools:
        for machine in [each for each in pool.present if each.node_id]:
            node = state.nodes.get(machine.node_id)
            if node is None:
                since_s = gone[machine.name] = memory.gone_since.get(machine.name, now_s)
                if now_s - since_s < failure_backoff.JOIN_CONFIRMATION_S:
                    continue
                if data := describe_data_at_risk(state, machine.node_id):
                    pool.reasons.append(f"machine {machine.name} has left, and is not replaced, because {data}")
                else:
                    pool.delete(machine, "its node has left the cluster")
            elif node.status in (NodeStatus.LOST, NodeStatus.JOINING) and not node.maintenance:
                if now_s - node.status_since_s < failure_backoff.LOST_NODE_TIMEOUT_S:
                    continue
                minutes = round(failure_backoff.LOST_NODE_TIMEOUT_S / 60)
                if data := describe_data_at_risk(state, node.id):
                    pool.reasons.append(f"machine {machine.name} is lost, and not replaced, because {data}")
                else:
                    reason = f"its node was {node.status} for {minutes} min"
                    pool.delete(machine, reason, failed=True)
    return gone


# -- scale-down


def _plan_scale_down(
    state: State, known: PlannerInputs, pools: list[_PoolPlanner], memory: PlannerMemory, now_s: float
) -> dict[str, float]:
    """Plan the deletion of machines that have been unneeded for `remove_after`.

    Return the new `PlannerMemory.spare_since`.
    """
    rest = ScaleDownSimulation(state, known.cpu_use, now_s)
    if rest.is_full:
        return {}
    spare: dict[str, float] = {}
    under_way = len(rest.leaving)
    most = max(
        1, sum(node.status is NodeStatus.READY for node in state.nodes.values()) // _NODES_PER_CONCURRENT_REMOVAL
    )
    surplus = {pool.row.name: pool.removable_machine_count for pool in pools}
    tried = 0
    for pool, machine, node in _list_removal_candidates(state, pools, memory):
        if len(spare) >= _MAX_SPARE_MACHINES or tried >= _MAX_REMOVAL_CANDIDATES:
            break
        if not surplus[pool.row.name]:
            continue
        tried += 1
        if kept := explain_why_node_is_kept(state, node, rest.leaving):
            pool.doings.append(f"keeps {machine.name}: {kept}")
        elif has_running_jobs(state, node.id):
            continue
        elif keeps_raft_majority(state, known.voters, {*rest.leaving, node.id}) and rest.try_remove_node(node.id):
            surplus[pool.row.name] -= 1
            since_s = spare[machine.name] = memory.spare_since.get(machine.name, now_s)
            if now_s - since_s >= pool.row.remove_after_s and under_way < most:
                under_way += 1
                pool.delete(machine, "the other nodes have room for its containers")
                pool.doings.append(f"removes {machine.name}: the other nodes have room for its containers")
    return spare


def _list_removal_candidates(
    state: State, pools: list[_PoolPlanner], memory: PlannerMemory
) -> Iterator[tuple[_PoolPlanner, CloudMachine, Node]]:
    """Return the ready machines in order of removal: longest unneeded, then most expensive, then emptiest.

    The order must be stable across plans, or no machine would stay unneeded for long enough.
    """
    found = []
    for pool in pools:
        for machine in pool.present:
            node = state.nodes.get(machine.node_id)
            if machine.phase is MachinePhase.CREATED and node is not None and node.status is NodeStatus.READY:
                since_s = memory.spare_since.get(machine.name, math.inf)
                tasks = len(state.task_ids_by_node.get(node.id, ()))
                found.append((since_s, -(pool.price or 0.0), tasks, machine.name, pool, machine, node))
    found.sort(key=lambda each: each[:4])
    return ((pool, machine, node) for *_, pool, machine, node in found if not node.draining)


def _plan_pool_alerts(state: State, problems: Mapping[str, ObservedProblem], now_s: float) -> Iterator[AnyCommand]:
    kind = AlertKind.NODE_POOL
    return reconcile_alerts(state, [kind], {(kind, name): problem for name, problem in problems.items()}, now_s)
