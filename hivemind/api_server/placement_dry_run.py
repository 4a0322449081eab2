"""Dry runs of a deploy's replica placement.

Any node can compute them, because placement is a function of the replicated state.
"""

from functools import partial

import trio

from api.deps import DeployPlan, PlannedReplica, ScoreParts
from consensus import clock
from consensus.model.app_spec import AppSpec
from consensus.outcomes import Refusal
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.orchestrator_deps import read_load_and_coordinates
from hivemind.orchestrator.placing.dry_run import dry_run
from hivemind.orchestrator.scheduler.place import ExplainedPlacement
from membership import Membership


class PlacementDryRunner:
    """Plans a deploy in a worker thread, on one immutable State. Implements `api.deps.Deps.plan_deploy`."""

    def __init__(self, fsm: StateMachine, membership: Membership) -> None:
        self._fsm = fsm
        self._membership = membership

    async def __call__(self, spec: AppSpec, reach: frozenset[str] | None, updates: bool) -> DeployPlan | Refusal:
        state, node_metrics = self._fsm.state, read_load_and_coordinates(self._membership)
        run = partial(dry_run, state, spec, node_metrics, clock.now_s(), reach=reach, updates=updates)
        plan = await trio.to_thread.run_sync(run, abandon_on_cancel=True)
        if isinstance(plan, Refusal):
            return plan
        return DeployPlan([_to_planned_replica(replica) for replica in plan.replicas], plan.preempted)


def _to_planned_replica(replica: ExplainedPlacement) -> PlannedReplica:
    score = replica.score
    parts = None
    if score is not None:
        figures = {name: round(getattr(score, name), 4) for name in score.__struct_fields__}
        parts = ScoreParts(total=round(score.total, 4), **figures)
    return PlannedReplica(
        node_id=replica.placement.node_id,
        message=replica.placement.message or _explain_placement(replica),
        score=parts,
        replicas_there=replica.replicas_there,
        turned_down=list(replica.turned_down),
    )


def _explain_placement(replica: ExplainedPlacement) -> str:
    """Explain why the replica would be placed on its node, or return "" if it would get no node."""
    score = replica.score
    if score is None:
        return ""
    parts = [(name.replace("_", " "), getattr(score, name)) for name in score.__struct_fields__]
    summands = ", ".join(f"{name} {value:+.2f}" for name, value in parts if value)
    there = f"; {replica.replicas_there} of its replicas are already there" if replica.replicas_there else ""
    others = f"; other nodes: {', '.join(replica.turned_down)}" if replica.turned_down else ""
    return f"score {score.total:.2f} ({summands}){there}{others}"
