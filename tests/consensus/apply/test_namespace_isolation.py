"""Tests namespaces in the replicated state, and the permission checks when a command is applied."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.entry import CommandId, Entry, encode
from consensus.log.feature_levels import LEVEL, NAMES_PER_NAMESPACE, compute_required_feature_level
from consensus.model.deployment import Change
from consensus.model.namespace import Reach
from consensus.model.request_origin import Origin
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Refusal, RefusalCode
from tests.consensus.making import Feed, spec

IN_A = Reach("apps:update", ("a",))


def make_row_key(feed: Feed, reference: str) -> str:
    return reference if feed.state.feature_level >= NAMES_PER_NAMESPACE else reference.partition("/")[2]


@pytest.fixture(params=[NAMES_PER_NAMESPACE - 1, LEVEL])
def feed(request: pytest.FixtureRequest) -> Feed:
    feed = Feed(level=request.param)
    feed.accepted(c.DeployApp(replace(spec("web", 1), namespace="a")))
    feed.accepted(c.DeployApp(replace(spec("shop", 1), namespace="b")))
    return feed


def by_user(feed: Feed, command: c.AnyCommand, *reach: Reach | None) -> AnyOutcome:
    origin = Origin(user_id="u", address="10.0.0.1", action="x", reach=reach)
    index = feed.fsm.index + 1
    entry = Entry(id=CommandId(f"u{index}", 1), time_s=1.0, command=command, origin=origin, level=2)
    (data,) = encode(entry)
    return feed.fsm.apply(index, data)


def get_refusal_message(outcome: AnyOutcome) -> str:
    assert isinstance(outcome, Refusal)
    assert outcome.code is RefusalCode.DENIED
    return outcome.message


def test_deployments_and_services_are_in_the_namespace_of_their_app(feed: Feed) -> None:
    feed.accepted(c.CreateDeployment(make_row_key(feed, "a/web"), Change(image="y")))
    (deployment,) = feed.state.deployments.values()
    feed.accepted(c.DeleteApp(make_row_key(feed, "a/web")))
    assert deployment.namespace == feed.state.deployments[deployment.id].namespace == "a"
    assert feed.state.services[make_row_key(feed, "b/shop")].namespace == "b"


def test_a_command_outside_the_users_namespaces_is_refused(feed: Feed) -> None:
    before = feed.state.apps
    assert (
        get_refusal_message(by_user(feed, c.ScaleApp(make_row_key(feed, "b/shop"), 2), IN_A))
        == "this needs permission apps:update in namespace/b"
    )
    assert (
        get_refusal_message(by_user(feed, c.RotateTokenKey(b"k", 0.0), IN_A))
        == "this needs permission apps:update everywhere"
    )
    assert feed.state.apps is before
    assert not isinstance(by_user(feed, c.ScaleApp(make_row_key(feed, "a/web"), 2), IN_A), Refusal)
    assert not isinstance(by_user(feed, c.ScaleApp(make_row_key(feed, "b/shop"), 2)), Refusal)


def test_the_permission_for_each_command_of_a_batch_is_checked(feed: Feed) -> None:
    both = c.Batch([c.ScaleApp(make_row_key(feed, "a/web"), 2), c.ScaleApp(make_row_key(feed, "b/shop"), 2)])
    assert get_refusal_message(by_user(feed, both, IN_A, IN_A)) == "this needs permission apps:update in namespace/b"
    assert feed.state.apps[make_row_key(feed, "a/web")].spec.replicas == 1
    assert not isinstance(by_user(feed, both, IN_A, None), Refusal)


def test_moving_an_app_to_another_namespace_is_refused(feed: Feed) -> None:
    moved = c.CreateDeployment(
        make_row_key(feed, "a/web"), Change(spec=replace(spec("web", 1), namespace="b")), execute=True
    )
    assert "namespace/b" in get_refusal_message(by_user(feed, moved, IN_A))
    outcome = by_user(feed, moved)
    assert isinstance(outcome, Refusal)
    assert outcome.code is RefusalCode.CONFLICT


def test_cloning_a_volume_needs_a_permission_for_its_namespace(feed: Feed) -> None:
    feed.accepted(c.CreateVolume(Volume(name="data", namespace="b", created_at_s=1.0)))
    copy = Volume(name="copy", namespace="a", cloned_from=make_row_key(feed, "b/data"), created_at_s=1.0)
    assert "namespace/b" in get_refusal_message(by_user(feed, c.CreateVolume(copy), Reach("volumes:create", ("a",))))


def test_commands_that_older_nodes_would_apply_differently_need_a_higher_feature_level() -> None:
    assert compute_required_feature_level(c.DeployApp(spec("web"))) == 1
    assert compute_required_feature_level(c.DeployApp(replace(spec("web"), namespace="a"))) == 2
    origin = Origin(user_id="u", address="10.0.0.1", action="x")
    assert compute_required_feature_level(c.ScaleApp("web", 1), origin) == 1
    assert compute_required_feature_level(c.ScaleApp("web", 1), replace(origin, reach=(IN_A,))) == 2
