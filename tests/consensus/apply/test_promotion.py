"""Tests manual promotion of deployments: after a pause, during a wait, and of the winner of an A/B test."""

import pytest

from consensus import commands as c
from consensus.model.deployment import DeploymentAction, DeploymentStatus, compute_replicas_per_revision
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.update_strategy import ABTesting, Canary, RollingUpdate, Variant
from consensus.outcomes import Refusal
from tests.consensus.apply.test_deployment import advance_deployment, begin, feed_with, get_deployment

VARIANTS = [Variant(image="a", percentage=30), Variant(image="b", percentage=30)]


@pytest.mark.parametrize("variant", ["a", "b"])
def test_a_winner_can_be_promoted_before_the_ab_test_has_started(variant: str) -> None:
    """A failed `pre` hook has paused the deployment. The promotion must skip the step that needs both variants."""
    feed = feed_with()
    hooks = Hooks(pre=Hook(command="check"))
    deployment_id = begin(feed, ABTesting(variants=VARIANTS, hooks=hooks, on_failure="pause"))
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    feed.accepted(c.PromoteDeployment(deployment_id, variant))
    deployment = get_deployment(feed, deployment_id)
    assert (deployment.step, deployment.image) == (2, variant)
    assert [share.replicas for share in compute_replicas_per_revision(feed.state.apps["web"], deployment)] == [4]
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    assert feed.state.apps["web"].spec.image == variant


def test_a_deployment_at_its_last_step_cannot_be_promoted() -> None:
    feed = feed_with()
    deployment_id = begin(feed, Canary())
    feed.accepted(c.PromoteDeployment(deployment_id))
    advance_deployment(feed, deployment_id, DeploymentAction.STEP, DeploymentAction.PROMOTE)
    outcome = feed(c.PromoteDeployment(deployment_id))
    assert isinstance(outcome, Refusal)
    assert "is at its last step" in outcome.message


def test_a_deployment_that_failed_at_its_last_step_can_be_promoted() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate(on_failure="pause"))
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.FAIL)
    feed.accepted(c.PromoteDeployment(deployment_id))
    assert get_deployment(feed, deployment_id).status is DeploymentStatus.IN_PROGRESS
