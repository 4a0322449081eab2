"""Tests that a priority class cannot be deleted while an app uses it."""

import pytest

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.priority import PriorityClass
from consensus.model.update_strategy import BlueGreen, RollingUpdate, Strategy
from consensus.outcomes import Refusal
from hivemind.orchestrator.apps import deployment_transitions
from tests.consensus.making import Feed, spec

VIP = PriorityClass(name="vip", value=500)


@pytest.mark.parametrize("strategy", [RollingUpdate(), BlueGreen()])
def test_a_class_used_by_a_running_deployment_cannot_be_deleted(strategy: Strategy) -> None:
    """This includes a deployment that is being rolled back."""
    feed = Feed()
    feed.accepted(c.CreatePriorityClass(VIP), c.DeployApp(spec("web")))
    vip = Change(spec=spec("web", priority_class="vip"))
    feed.accepted(c.CreateDeployment("web", vip, strategy, execute=True))
    refused = feed(c.DeletePriorityClass("vip"))
    assert isinstance(refused, Refusal)
    assert refused.message == "priority class 'vip' is used by web"
    (deployment,) = feed.state.deployments.values()
    feed.accepted(c.RollbackDeployment(deployment.id))
    assert isinstance(feed(c.DeletePriorityClass("vip")), Refusal), "its replicas are still stopping"


def test_a_class_used_only_in_the_history_can_be_deleted() -> None:
    feed = Feed()
    feed.accepted(c.CreatePriorityClass(VIP), c.DeployApp(spec("web", 0, priority_class="vip")))
    feed.accepted(c.CreateDeployment("web", Change(spec=spec("web", 0)), execute=True))
    while feed.state.apps["web"].rollout:
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index + 60))
    assert len(feed.state.apps["web"].history) == 2
    feed.accepted(c.DeletePriorityClass("vip"))
