"""Tests which secret and config versions a revision pins, and when an app is redeployed with newer ones."""

from typing import Any

from consensus import commands as c
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change, Deployment, DeploymentStatus
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount, VolumeMount
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.update_strategy import BlueGreen
from consensus.outcomes import Refusal, RunStarted
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.apps.secret_config_redeploys import SETTLE_S, SecretConfigRedeployPlanner
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.test_reconcilers import serve_all

_KEY = DataKey(id="k", key_sealed=b"k", created_at_s=1.0)


def make_cluster(nodes: int = 3) -> Feed:
    feed = Feed()
    feed.add_nodes(nodes)
    return feed


def add_secret_version(feed: Feed, name: str) -> None:
    """Create a secret, or give it another version."""
    row, value = feed.state.secrets.get(name), SealedValue(sealed=b"x", data_key=_KEY)
    if row is not None:
        feed.accepted(c.UpdateSecret(name=name, by="a", version=row.version + 1, value=value))
        return
    made = Secret(name=name, created_at_s=1.0, created_by="a", updated_at_s=1.0, updated_by="a")
    feed.accepted(c.CreateSecret(row=made, value=value))


def deploy_with_secrets(*mounts: DataMount, count: int = 2, **more: Any) -> Feed:
    """A served app `web` that mounts these secrets, each of which has one version."""
    feed = make_cluster()
    for mount in mounts:
        add_secret_version(feed, mount.name)
    feed.accepted(c.DeployApp(spec("web", count, secrets=list(mounts), **more)))
    serve_all(feed)
    return feed


def reconcile_until_stable(feed: Feed) -> Deployment | None:
    """Let the leader do all that it finds, and return the newest deployment."""
    watch = SecretConfigRedeployPlanner()
    for _ in range(30):
        found = [
            *watch.plan(feed.state, feed.state.apps, 1060.0 + feed.fsm.index),
            *deployment_transitions.plan_transitions(feed.state, 1060.0 + feed.fsm.index),
            *replicas.plan(feed.state, ["web"]),
            *rolling_replacement.plan(feed.state, ["web"]),
        ]
        for command in found:
            feed(command)
        serve_all(feed)
    deployments = sorted(feed.state.deployments.values(), key=lambda one: one.created_at_s)
    return deployments[-1] if deployments else None


def map_pinned_versions(feed: Feed) -> dict[str, int]:
    return {mount.name: mount.used_version for mount in feed.state.apps["web"].spec.secrets}


def test_several_new_versions_cause_one_rollout_with_a_reason() -> None:
    feed = deploy_with_secrets(DataMount(name="a"), DataMount(name="b"), DataMount(name="old", version=1))
    before = {task.id for task in feed.tasks()}
    assert reconcile_until_stable(feed) is None
    for name in ("a", "b", "b", "old"):
        add_secret_version(feed, name)
    deployment = reconcile_until_stable(feed)
    assert deployment is not None
    assert len(feed.state.deployments) == 1
    assert deployment.reason == "secret a has version 2, secret b has version 3"
    assert deployment.status is DeploymentStatus.COMPLETED
    assert map_pinned_versions(feed) == {"a": 2, "b": 3, "old": 1}
    assert before.isdisjoint(task.id for task in feed.tasks())
    assert feed.state.apps["web"].history[-1].reason.endswith(deployment.reason)


def test_a_rollback_restores_the_earlier_version_permanently() -> None:
    feed = deploy_with_secrets(DataMount(name="a"))
    add_secret_version(feed, "a")
    deployment = reconcile_until_stable(feed)
    assert deployment is not None
    feed.accepted(c.RollbackDeployment(deployment.id))
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 1}
    assert len(feed.state.deployments) == 1
    first = to_user_facing_spec(feed.state, feed.state.apps["web"].spec, pins=True)
    feed.accepted(c.CreateDeployment("web", Change(image="other"), execute=True))
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 2}
    feed.accepted(c.CreateDeployment("web", Change(spec=first), execute=True))
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 1}
    add_secret_version(feed, "a")
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 3}


def test_rewritten_files_replace_no_replicas() -> None:
    feed = deploy_with_secrets(DataMount(name="a", on_change="signal"), DataMount(name="b", on_change="none"))
    before, revision = {task.id for task in feed.tasks()}, feed.state.apps["web"].revision
    add_secret_version(feed, "b")
    assert reconcile_until_stable(feed) is None
    add_secret_version(feed, "a")
    deployment = reconcile_until_stable(feed)
    assert deployment is not None
    assert deployment.in_place
    assert map_pinned_versions(feed) == {"a": 2, "b": 1}
    assert feed.state.resolve_task_spec(feed.tasks()[0]).secrets[0].pinned == 2
    feed.accepted(c.RollbackDeployment(deployment.id))
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 1, "b": 1}
    assert {task.id for task in feed.tasks()} == before
    assert feed.state.apps["web"].revision == revision
    feed.accepted(c.CreateDeployment("web", Change(image="other"), execute=True))
    reconcile_until_stable(feed)
    assert map_pinned_versions(feed) == {"a": 2, "b": 2}


def test_a_deployment_that_cannot_begin_is_tried_once() -> None:
    feed = deploy_with_secrets(
        DataMount(name="a"), count=1, volumes=[VolumeMount("data", "/data")], update_strategy=BlueGreen()
    )
    add_secret_version(feed, "a")
    deployment = reconcile_until_stable(feed)
    assert deployment is not None
    assert len(feed.state.deployments) == 1
    assert deployment.status is DeploymentStatus.FAILED
    assert "volume 'data'" in deployment.message
    assert map_pinned_versions(feed) == {"a": 1}


def test_missing_secrets_and_configs_are_rejected_by_name() -> None:
    feed = make_cluster()
    add_secret_version(feed, "a")
    for mount, text in (
        (DataMount(name="b"), "secrets: secret 'b' does not exist in namespace 'default'"),
        (DataMount(name="a", version=7), "secrets: secret 'a' has no version 7; there are: 1"),
    ):
        for command in (
            c.DeployApp(spec("web", secrets=[mount])),
            c.CreateJob(JobSpec(name="job", image="busybox", secrets=[mount])),
        ):
            refused = feed(command)
            assert isinstance(refused, Refusal)
            assert refused.message == text
    feed.accepted(c.DeployApp(spec("web", secrets=[DataMount(name="a")])))
    refused = feed(c.DeleteSecret("a"))
    assert isinstance(refused, Refusal)
    assert refused.message == "secret 'a' is used by web"


def test_each_run_of_a_job_has_the_newest_version() -> None:
    feed = make_cluster()
    add_secret_version(feed, "a")
    feed.accepted(c.CreateJob(JobSpec(name="job", image="busybox", schedule="@daily", secrets=[DataMount(name="a")])))
    used = []
    for _ in range(2):
        started = feed.accepted(c.TriggerJob("job"))
        assert isinstance(started, RunStarted)
        run = feed.state.runs[started.run_id]
        used.append(feed.state.specs["job", run.revision].secrets[0].used_version)
        add_secret_version(feed, "a")
    assert used == [1, 2]
    feed.accepted(c.DeleteJob("job"))
    assert not feed.state.specs


def test_new_versions_are_debounced() -> None:
    """Only users of secrets are searched, and only when a secret has changed or the moment is over."""
    feed = deploy_with_secrets(DataMount(name="a"))
    feed.accepted(c.DeployApp(spec("other")))
    watch = SecretConfigRedeployPlanner()
    assert watch.plan(feed.state, ["web", "other"], 0.0) == []
    assert watch.due_at_s == float("inf")
    add_secret_version(feed, "a")
    changed_at_s = feed.state.secrets["a"].updated_at_s
    assert watch.plan(feed.state, [], changed_at_s) == []
    assert watch.due_at_s == changed_at_s + SETTLE_S
    assert watch.plan(feed.state, [], changed_at_s + 1) == []
    assert watch.due_at_s == changed_at_s + SETTLE_S
    (command,) = watch.plan(feed.state, [], changed_at_s + SETTLE_S)
    assert command.app == "web"
    assert watch.due_at_s == float("inf")


def test_user_facing_specs_have_no_pinned_versions() -> None:
    feed = deploy_with_secrets(DataMount(name="a"))
    stored = feed.state.apps["web"].spec
    assert stored.secrets == [DataMount(name="a", pinned=1)]
    assert to_user_facing_spec(feed.state, stored).secrets == [DataMount(name="a")]
    given = AppSpec(name="web", image="busybox", secrets=[DataMount(name="a", pinned=1)])
    assert list(given.problems()) == [("secrets[0].pinned", "expected none: only the cluster sets it; use version")]
