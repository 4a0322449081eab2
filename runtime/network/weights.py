"""How a service's connections are divided among its backends. Pure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from fractions import Fraction

from consensus.model.deployment import request_split
from consensus.model.service import Service, Strategy
from consensus.model.task import Task
from consensus.store.state import State


def weights_of(state: State, service: Service, tasks: Sequence[Task], external_count: int) -> tuple[int, ...]:
    """The smallest integer weights of `tasks`, followed by those of the service's external endpoints, if it has any.

    An app's share is its configured weight, or its number of tasks. During a deployment that splits traffic, the app's
    share is divided among revisions as the deployment says. Tasks of the same revision have equal weights.
    """
    weighted = service.load_balancing_strategy != Strategy.ROUND_ROBIN
    external = [endpoint.weight if weighted else 1 for endpoint in service.endpoints] if external_count else []
    if not (weighted and service.weights) and not any(task.app in state.changing_apps for task in tasks):
        return _smallest_integers([*(Fraction(1) for _ in tasks), *map(Fraction, external)])
    counts = Counter((task.app, task.revision) for task in tasks)
    task_shares: dict[tuple[str, int], Fraction] = {}
    for app in sorted({app for app, _ in counts}):
        revisions = {revision: count for (name, revision), count in counts.items() if name == app}
        app_share = Fraction(sum(revisions.values()))
        if weighted and app in service.weights:
            app_share = Fraction(service.weights[app])
        for revision, share in _split(state, app, revisions).items():
            task_shares[app, revision] = app_share * share / revisions[revision]
    return _smallest_integers([*(task_shares[task.app, task.revision] for task in tasks), *map(Fraction, external)])


def _split(state: State, app: str, revisions: dict[int, int]) -> dict[int, Fraction]:
    """Each revision's share of the app's requests; the shares add up to 1. `revisions` counts the serving tasks."""
    wanted = {} if app not in state.apps else request_split(state.apps[app], state.find_deployment(state.apps[app]))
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


def _smallest_integers(ratios: Sequence[Fraction]) -> tuple[int, ...]:
    """The smallest integers in the same proportions."""
    scale = math.lcm(*(ratio.denominator for ratio in ratios))
    numbers = [int(ratio * scale) for ratio in ratios]
    factor = math.gcd(*numbers) or 1
    return tuple(number // factor for number in numbers)
