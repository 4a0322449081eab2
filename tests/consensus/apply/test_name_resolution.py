"""Tests names that are unique per namespace, and cluster-wide names while nodes of an older version may be members."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.log.entry import CommandId, Entry, encode
from consensus.log.feature_levels import LEVEL, compute_required_feature_level
from consensus.model.app_spec import AppSpec, Port
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.job import JobSpec
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import Reach
from consensus.model.request_origin import Origin
from consensus.model.volume import Volume
from consensus.outcomes import Deployed, Recorded, Refusal
from tests.consensus.making import Feed, spec


def make_app_spec(name: str, namespace: str = "default", **fields: object) -> AppSpec:
    return replace(spec(name, 1), namespace=namespace, **fields)


def get_refusal_message(feed: Feed, command: c.AnyCommand) -> str:
    outcome = feed(command)
    assert isinstance(outcome, Refusal), outcome
    return outcome.message


def test_each_namespace_has_its_own_names() -> None:
    feed = Feed()
    for namespace in ("default", "shop", "dev"):
        feed.accepted(c.DeployApp(make_app_spec("db", namespace, volumes=[VolumeMount("data", "/data")])))
        feed.accepted(c.CreateVolume(Volume(name="logs", namespace=namespace, created_at_s=1.0)))
        feed.accepted(c.CreateService(name="api", namespace=namespace))
        feed.accepted(c.CreateJob(JobSpec(name="nightly", image="x", namespace=namespace, schedule="@daily")))
        assert "db' already exists" in get_refusal_message(feed, c.DeployApp(make_app_spec("db", namespace)))
    state = feed.state
    assert sorted(state.apps) == ["db", "dev/db", "shop/db"]
    assert sorted(state.jobs) == ["dev/nightly", "nightly", "shop/nightly"]
    assert sorted(state.volumes) == ["data", "dev/data", "dev/logs", "logs", "shop/data", "shop/logs"]
    assert sorted(state.services) == ["api", "db", "dev/api", "dev/db", "shop/api", "shop/db"]
    assert [mount.name for mount in state.apps["shop/db"].spec.volumes] == ["shop/data"]
    assert state.apps["shop/db"].service_name == "shop/db"
    assert {task.id.partition(".")[0] for task in state.tasks.values()} == {"db"}
    assert len(state.tasks) == 3


def test_rows_stored_before_the_upgrade_keep_their_keys_and_references() -> None:
    feed = Feed(level=2)
    feed.accepted(c.DeployApp(make_app_spec("web", "shop", volumes=[VolumeMount("data", "/data")])))
    assert "exists already" in get_refusal_message(feed, c.DeployApp(make_app_spec("web")))
    assert "is not in namespace" in get_refusal_message(
        feed, c.DeployApp(make_app_spec("x", volumes=[VolumeMount("data", "/data")]))
    )
    feed.accepted(c.RaiseFeatureLevel(LEVEL))

    feed.accepted(c.DeployApp(make_app_spec("web", volumes=[VolumeMount("data", "/data")])))
    feed.accepted(c.DeployApp(make_app_spec("api", "shop", volumes=[VolumeMount("data", "/data")])))
    state = feed.state
    assert {key: row.spec.namespace for key, row in state.apps.items()} == {
        "web": "shop", "default/web": "default", "shop/api": "shop",
    }  # fmt: skip
    assert [mount.name for mount in state.apps["shop/api"].spec.volumes] == ["data"]
    assert [mount.name for mount in state.apps["default/web"].spec.volumes] == ["default/data"]
    assert state.apps["default/web"].service_name == "default/web"
    assert "PUT /apps/web changes it" in get_refusal_message(feed, c.DeployApp(make_app_spec("web", "shop")))
    assert "PUT /apps/web?namespace=default" in get_refusal_message(feed, c.DeployApp(make_app_spec("web")))


def test_names_with_a_namespace_need_the_newest_feature_level() -> None:
    assert (
        compute_required_feature_level(c.DeployApp(make_app_spec("web", "shop", depends_on=[Dependency(app="dev/db")])))
        == 3
    )
    assert (
        compute_required_feature_level(c.DeployApp(make_app_spec("web", "shop", depends_on=[Dependency(app="db")])))
        == 2
    )


def test_references_are_stored_as_full_keys_and_shown_as_short_names() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(make_app_spec("db")))
    feed.accepted(c.DeployApp(make_app_spec("cache", "shop")))
    feed.accepted(c.DeployApp(make_app_spec("queue", "dev")))
    given = make_app_spec(
        "web",
        "shop",
        depends_on=[Dependency(app="cache"), Dependency(app="dev/queue"), Dependency(app="db"), Dependency(app="new")],
        service_affinity="app in (cache, dev/queue), tier!=app, service != db",
        ports=[Port(80), Port(90, service="admin")],
        volumes=[VolumeMount("data", "/data")],
    )
    feed.accepted(c.DeployApp(given))
    stored = feed.state.apps["shop/web"].spec
    assert [one.app for one in stored.depends_on] == ["shop/cache", "dev/queue", "db", "shop/new"]
    assert stored.service_affinity == "app in (shop/cache, dev/queue), tier!=app, service != db"
    assert [port.service for port in stored.ports] == [None, "shop/admin"]
    assert to_user_facing_spec(feed.state, stored) == given
    feed.accepted(c.DeployApp(make_app_spec("db", "shop")))
    assert [one.app for one in to_user_facing_spec(feed.state, stored).depends_on] == [
        "cache",
        "dev/queue",
        "default/db",
        "new",
    ]


def test_an_update_keeps_the_key_and_the_references_of_an_app() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(make_app_spec("web", "shop", volumes=[VolumeMount("data", "/data")])))
    change = Change(spec=make_app_spec("web", "shop", image="new", volumes=[VolumeMount("data", "/data")]))
    assert isinstance(feed.accepted(c.CreateDeployment(app="shop/web", change=change, execute=True)), Recorded)
    assert {name for name, _ in feed.state.specs} == {"shop/web"}
    assert {mount.name for one in feed.state.specs.values() for mount in one.volumes} == {"shop/data"}


def test_apps_cannot_use_volumes_or_services_of_another_namespace() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(make_app_spec("db", "dev", volumes=[VolumeMount("data", "/data")])))
    message = get_refusal_message(
        feed, c.DeployApp(make_app_spec("web", "shop", volumes=[VolumeMount("dev/data", "/data")]))
    )
    assert message == "volumes[0].name: expected a name in namespace 'shop', got 'dev/data'"
    assert "service: expected a name" in get_refusal_message(
        feed, c.DeployApp(make_app_spec("web", "shop", service="dev/db"))
    )
    ports = [Port(80), Port(90, service="dev/db")]
    assert get_refusal_message(feed, c.DeployApp(make_app_spec("web", "shop", ports=ports))).startswith(
        "ports[1].service: expected a name"
    )


def test_names_are_unique_across_apps_and_jobs_of_a_namespace() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(make_app_spec("web", "shop")))
    assert "an app is called" in get_refusal_message(
        feed, c.CreateJob(JobSpec(name="web", image="x", namespace="shop"))
    )
    feed.accepted(c.CreateJob(JobSpec(name="web", image="x")))
    assert "a job is called" in get_refusal_message(feed, c.DeployApp(make_app_spec("web")))


def test_a_backup_schedule_is_in_the_namespace_of_its_volume() -> None:
    feed = Feed()
    for namespace in ("default", "shop"):
        feed.accepted(c.CreateVolume(Volume(name="data", namespace=namespace, created_at_s=1.0)))
    for volume in ("data", "shop/data"):
        target = DirectoryTarget(path="/backups")
        feed.accepted(
            c.CreateBackupSchedule(BackupSpec(name="nightly", volume=volume, schedule="@daily", target=target))
        )
    assert {key: row.spec.volume for key, row in feed.state.backup_schedules.items()} == {
        "nightly": "data", "shop/nightly": "shop/data",
    }  # fmt: skip


@pytest.mark.parametrize("visible", [True, False])
def test_a_port_conflict_names_the_other_app_only_if_the_user_may_see_it(visible: bool) -> None:
    feed = Feed()
    ports = [Port(container_port=80, host_port=8080)]
    feed.accepted(c.DeployApp(make_app_spec("web", "shop", ports=ports)))
    reach = Reach("apps:create", ("default", "shop") if visible else ("default",))
    origin = Origin(user_id="u", address="10.0.0.1", action="x", reach=(reach,))
    command = c.DeployApp(make_app_spec("other", ports=ports))
    (data,) = encode(Entry(id=CommandId("u", 1), time_s=1.0, command=command, origin=origin))
    outcome = feed.fsm.apply(feed.fsm.index + 1, data)
    assert isinstance(outcome, Refusal)
    owner = "by app 'shop/web'" if visible else "in another namespace"
    assert outcome.message == f"host_port 8080/tcp is published {owner} already"


def test_the_outcome_of_a_deploy_has_the_full_keys() -> None:
    outcome = Feed().accepted(c.DeployApp(make_app_spec("web", "shop")))
    assert isinstance(outcome, Deployed)
    assert (outcome.name, outcome.service) == ("shop/web", "shop/web")
