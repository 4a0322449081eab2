"""Tests that an app reserves the published ports of both its old and its new spec during a deployment."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL, WHOLE_DEPLOYS
from consensus.model.app_spec import Port
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.service import ServicePort
from consensus.model.update_strategy import RollingUpdate
from consensus.outcomes import Refusal, RefusalCode
from tests.consensus.apply.test_deployment import advance_deployment, begin
from tests.consensus.making import Feed, spec


def _from_8080_to_8081(level: int = LEVEL, image: str = "new") -> tuple[Feed, str]:
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec("web", 2, ports=[Port(80, 8080)])))
    change = {"image": None, "spec": replace(spec("web", 2, ports=[Port(80, 8081)]), image=image)}
    return feed, begin(feed, RollingUpdate(), **change)


def _assert_port_refused(feed: Feed, port: int) -> None:
    for command in (
        c.DeployApp(spec("other", 1, ports=[Port(80, port)])),
        c.CreateService(name="other", ports=[ServicePort(port=80, host_port=port)]),
    ):
        outcome = feed(command)
        assert isinstance(outcome, Refusal), port
        assert outcome.code is RefusalCode.CONFLICT
        assert outcome.message == f"host_port {port}/tcp is published by app 'web' already"


@pytest.mark.parametrize(("level", "image"), [(LEVEL, "new"), (WHOLE_DEPLOYS - 1, "busybox")])
def test_no_other_app_can_publish_the_old_or_the_new_port_during_a_deployment(level: int, image: str) -> None:
    """Otherwise the deployment would fail at its end, or its rollback would publish one port for two apps."""
    feed, deployment_id = _from_8080_to_8081(level, image)
    _assert_port_refused(feed, 8081)
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    _assert_port_refused(feed, 8080)
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    _assert_port_refused(feed, 8080)
    advance_deployment(feed, deployment_id, DeploymentAction.ROLLED_BACK)
    _assert_port_refused(feed, 8080)
    feed.accepted(c.DeployApp(spec("other", 1, ports=[Port(80, 8081)])))


def test_two_deployments_cannot_change_to_the_same_port() -> None:
    feed, _ = _from_8080_to_8081()
    feed.accepted(c.DeployApp(spec("other", 1)))
    change = Change(spec=spec("other", 1, ports=[Port(80, 8081)]))
    assert isinstance(feed(c.CreateDeployment("other", change, execute=True)), Refusal)
