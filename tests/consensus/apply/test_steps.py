"""Tests the number of replicas in each deployment step, also when the app is scaled during the deployment."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.deployment import DeploymentAction, compute_replicas_per_revision
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Strategy, Variant
from consensus.outcomes import Refusal
from tests.consensus.apply.test_deployment import advance_deployment, begin, feed_with, get_deployment
from tests.consensus.making import Feed


def _variants(*percentages: int) -> ABTesting:
    return ABTesting(variants=[Variant(image=f"v{i}", percentage=percent) for i, percent in enumerate(percentages)])


def _shares(feed: Feed, deployment_id: str) -> list[int]:
    return [
        share.replicas
        for share in compute_replicas_per_revision(feed.state.apps["web"], get_deployment(feed, deployment_id))
    ]


@pytest.mark.parametrize(
    ("replicas", "strategy", "step", "expected"),
    [
        (10, RollingUpdate(max_surge=3), 2, [6, 4]),
        (10, RollingUpdate(max_surge=3), 4, [10]),
        (10, RollingUpdate(max_surge="25%", max_unavailable="20%"), 1, [5, 5]),
        (10, Canary(percentage=15), 1, [2, 8]),
        (10, Canary(percentage=10, steps=4), 2, [4, 6]),
        (3, Canary(steps=[50, 90]), 2, [2, 1]),
        (1, Canary(percentage=10), 1, [1, 1]),
        (1, Canary(percentage=10), 2, [1]),
        (10, Simple(), 1, []),
        (10, Simple(), 2, [10]),
        (10, BlueGreen(), 1, [10]),
        (10, _variants(33, 33), 1, [4, 3, 3]),
        (10, _variants(1, 99), 1, [1, 9]),
        (10, _variants(3, 3), 1, [1, 1, 8]),
        (3, _variants(50, 49), 1, [1, 1, 1]),
    ],
)
def test_each_step_has_the_expected_replicas_of_each_revision(
    replicas: int, strategy: Strategy, step: int, expected: list[int]
) -> None:
    """The canary of an app with a single replica runs beside it, and every variant has at least one replica."""
    feed = feed_with(replicas)
    deployment_id = begin(feed, strategy)
    advance_deployment(feed, deployment_id, *[DeploymentAction.STEP] * (step - 1))
    assert _shares(feed, deployment_id) == expected


@pytest.mark.slow
@given(st.lists(st.integers(1, 100), min_size=1, max_size=8), st.integers(0, 40))
def test_every_variant_and_the_old_revision_have_a_replica_if_possible(percentages: list[int], more: int) -> None:
    strategy = _variants(*(max(1, percent // len(percentages)) for percent in percentages))
    feed = feed_with(strategy.min_replicas + more)
    counts = _shares(feed, begin(feed, strategy))
    assert sum(counts) == strategy.min_replicas + more
    assert len(counts) == strategy.min_replicas


def test_an_ab_test_with_too_few_replicas_is_refused() -> None:
    """A variant without replicas would never fail, and could win."""
    feed = feed_with(2)
    outcome = feed(c.CreateDeployment("web", c.deployment.Change(), _variants(30, 30), execute=True))
    assert isinstance(outcome, Refusal)
    assert outcome.message == (
        "app 'web' has 2 replicas: expected at least 3, for an A/B test of 2 variants beside the present image"
    )
    assert not feed.state.deployments


@pytest.mark.parametrize("replicas", [0, 2, 50])
def test_scaling_the_app_does_not_change_the_number_of_steps(replicas: int) -> None:
    """Otherwise, scaling from ten to two replicas at step 8 would leave the deployment at step 8 of 2."""
    feed = feed_with(10)
    deployment_id = begin(feed, RollingUpdate(max_surge=1))
    advance_deployment(feed, deployment_id, *[DeploymentAction.STEP] * 7)
    feed.accepted(c.ScaleApp("web", replicas))
    assert (get_deployment(feed, deployment_id).step, get_deployment(feed, deployment_id).total_steps) == (8, 10)
    assert sum(_shares(feed, deployment_id)) == replicas
    advance_deployment(feed, deployment_id, DeploymentAction.STEP, DeploymentAction.STEP)
    assert _shares(feed, deployment_id) == [replicas] * bool(replicas)
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    assert (get_deployment(feed, deployment_id).step, get_deployment(feed, deployment_id).total_steps) == (10, 10)


def test_scaling_during_a_deployment_applies_to_its_end_and_its_rollback() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate())
    feed.accepted(c.ScaleApp("web", 7))
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    assert feed.state.apps["web"].spec.replicas == 7
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    assert feed.state.apps["web"].spec.replicas == 7
    assert get_deployment(feed, deployment_id).previous_replicas == 7


def test_scaling_after_a_deployment_applies_to_its_rollback() -> None:
    """The rollback keeps the twenty replicas instead of returning to four."""
    feed = feed_with()
    deployment_id = begin(feed, BlueGreen(keep_old="1h"))
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    feed.accepted(c.ScaleApp("web", 20))
    standby = feed.state.apps["web"].standby
    assert standby is not None
    assert standby.replicas == 20
    feed.accepted(c.RollbackDeployment(deployment_id))
    assert feed.state.apps["web"].spec.replicas == 20
