"""Compute the load balancing weights of a service's backends, including traffic splits during deployments.

This module does no I/O.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction

from consensus.model.deployment import Deployment, DeploymentStatus, RevisionTrafficShare, compute_traffic_split
from consensus.model.service import Service, Strategy
from consensus.model.task import Task
from consensus.model.update_strategy import ABTesting
from consensus.store.state import State


def compute_weights(state: State, service: Service, tasks: Sequence[Task], external_count: int) -> tuple[int, ...]:
    """Return the smallest integer weights for `tasks`, followed by those for the service's external endpoints.

    An app's share is its configured weight, or else its number of tasks. During a deployment that splits traffic, the
    app's share is divided among its revisions as the deployment specifies. The share of a revision that is being rolled
    back, or that lost an A/B test, never grows.
    """
    weighted = service.load_balancing_strategy != Strategy.ROUND_ROBIN
    external = [endpoint.weight if weighted else 1 for endpoint in service.endpoints] if external_count else []
    if not (weighted and service.weights) and not any(task.app in state.changing_apps for task in tasks):
        return _scale_to_smallest_integers([*(Fraction(1) for _ in tasks), *map(Fraction, external)])
    task_shares: dict[str, Fraction] = {}
    for app in {task.app for task in tasks}:
        own = [task for task in tasks if task.app == app]
        app_share = service.weights[app] if weighted and app in service.weights else len(own)
        task_shares |= {task_id: app_share * share for task_id, share in _compute_task_shares(state, own).items()}
    return _scale_to_smallest_integers([*(task_shares[task.id] for task in tasks), *map(Fraction, external)])


def _compute_task_shares(state: State, tasks: Sequence[Task]) -> dict[str, Fraction]:
    """Return each task's share of its app's requests, by task id."""
    app = state.apps.get(tasks[0].app)
    deployment = None if app is None else state.find_active_deployment(app)
    if app is None or deployment is None:
        return {task.id: Fraction(1, len(tasks)) for task in tasks}
    counts, wanted = Counter(task.revision for task in tasks), compute_traffic_split(app, deployment)
    losers = _map_ab_test_losers_to_shares(state, deployment, set(counts))
    shares = _cap_rejected_revision_shares(_compute_revision_shares(wanted, counts), losers, counts)
    if deployment.status is DeploymentStatus.ROLLING_BACK:
        # Using the current counts would raise the limits when a rejected replica becomes ready, or another replica
        # stops.
        then = Counter({each.revision: each.replicas for each in deployment.serving_at_rollback}) or counts
        before = _cap_rejected_revision_shares(_compute_revision_shares(wanted, then), losers, then)
        rejected = {*deployment.new_revisions, *losers} - {app.revision}
        shares = _cap_rejected_revision_shares(
            shares, {revision: before.get(revision, Fraction(0)) for revision in rejected}, counts
        )
    return {task.id: shares[task.revision] / counts[task.revision] for task in tasks}


def _map_ab_test_losers_to_shares(state: State, deployment: Deployment, revisions: set[int]) -> dict[int, Fraction]:
    """Return the revisions that lost an A/B test, each with the traffic share that it had in the test."""
    if not isinstance(strategy := deployment.strategy, ABTesting):
        return {}
    # Of variants with the same image, the smallest percentage counts.
    percents = {each.image: each.percentage for each in sorted(strategy.variants, key=lambda each: -each.percentage)}
    return {
        revision: Fraction(percents[image], 100)
        for revision in revisions - {deployment.old_revision, *deployment.new_revisions}
        if (image := state.specs[deployment.app, revision].image) in percents
    }


def _cap_rejected_revision_shares(
    shares: dict[int, Fraction], limits: Mapping[int, Fraction], counts: Counter[int]
) -> dict[int, Fraction]:
    """Shift traffic away from rejected revisions. `limits` maps each rejected revision to its maximum share.

    They get no traffic once at least half of the serving replicas run another revision. Fewer replicas might be
    overloaded, so until then a rejected revision keeps its limit, or its share by replica count if that is smaller.
    """
    others = sum(count for revision, count in counts.items() if revision not in limits)
    if not limits or not others:
        return shares
    kept = {
        revision: Fraction(0)
        if 2 * others >= counts.total()
        else min(limit, Fraction(counts[revision], counts.total()))
        for revision, limit in limits.items()
        if revision in counts
    }
    rest = 1 - sum(kept.values())
    return {revision: kept.get(revision, rest * Fraction(count, others)) for revision, count in counts.items()}


def _compute_revision_shares(
    wanted: Mapping[int, RevisionTrafficShare], revisions: Mapping[int, int]
) -> dict[int, Fraction]:
    """Return each revision's share of the app's requests, summing to 1. `revisions` counts the serving tasks."""
    total = sum(revisions.values())
    even = {revision: Fraction(count, total) for revision, count in revisions.items()}
    if not wanted or len(revisions) == 1:
        return even
    # Scale the share of an incomplete revision by how much of it is serving: its first replica must not take all of it.
    shares = {
        revision: Fraction(wanted[revision].percent, 100)
        * Fraction(min(count, wanted[revision].replicas), max(1, wanted[revision].replicas))
        for revision, count in revisions.items()
        if revision in wanted
    }
    rest = {revision: count for revision, count in revisions.items() if revision not in wanted}
    unassigned = max(Fraction(0), 1 - sum(shares.values()))
    shares |= {revision: unassigned * Fraction(count, sum(rest.values())) for revision, count in rest.items()}
    total_share = sum(shares.values())
    return {revision: share / total_share for revision, share in shares.items()} if total_share else even


def _scale_to_smallest_integers(ratios: Sequence[Fraction]) -> tuple[int, ...]:
    """Scale the ratios to the smallest integers with the same proportions."""
    scale = math.lcm(*(ratio.denominator for ratio in ratios))
    numbers = [int(ratio * scale) for ratio in ratios]
    factor = math.gcd(*numbers) or 1
    return tuple(number // factor for number in numbers)
