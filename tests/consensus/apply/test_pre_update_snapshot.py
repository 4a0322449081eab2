"""Tests which updates trigger a volume snapshot, and which snapshots are deleted automatically."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.job import JobSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.request_origin import Origin
from consensus.model.tenant import Quotas, Tenant
from consensus.model.update_strategy import RollingUpdate
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, make_unique_engine_name
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.outcomes import Refusal
from consensus.queries.volumes.mirror_quota import compute_tenant_quota_usage
from consensus.queries.volumes.update_snapshots import get_snapshot_limit, list_awaited_snapshots, list_update_snapshots
from hivemind.cloud.pools.scale_down import describe_volumes_at_risk
from tests.consensus.making import ADMIN, Feed, spec

KEEP = "volumes.update_snapshots"


class Site(Feed):
    """The app `db` writes to the pooled volume `data`, and to `plain`, and reads `docs`."""

    def __init__(self, keep=2):
        super().__init__()
        self.add_nodes(2)
        self.accepted(c.ReportPool(StoragePoolReport(node_id="n1", kind="file")), c.SetSetting(KEEP, keep))
        for name in ("data", "docs", "plain"):
            self.create(name, pooled=name != "plain")
        mounts = [VolumeMount("data", "/d"), VolumeMount("plain", "/p"), VolumeMount("docs", "/r", read_only=True)]
        self.accepted(c.DeployApp(spec("db", volumes=mounts)))

    def create(self, name, pooled=True, **more):
        row = Volume(name=name, created_at_s=1.0, node_id="n1", size="1G", **more)
        self.accepted(c.CreateVolume(row, policy=VolumePolicy(volume=name, pooled=pooled)))
        self.accepted(c.ReportCopies("n1", present=(CopyName(name, self.state.live_copies[f"{name}@n1"].engine_name),)))

    def update(self, app="db", *, fails=False, starts=True, change=None, reason=""):
        """Run a deployment to its end. Returns the snapshot of `data` that its replica has waited for, if any."""
        change = change or Change(image=f"image-{self.number}")
        key = self.accepted(c.CreateDeployment(app=app, change=change, execute=True, reason=reason)).deployment_id
        name = self.take(app, self.state.deployments[key].new_revision) if starts else None
        ending = (
            (DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK)
            if fails
            else (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
        )
        for move in ending[self.state.deployments[key].promoted and not fails :]:
            self.accepted(c.AdvanceDeployment(key, self.state.deployments[key].version, move))
        return name

    def take(self, app="db", revision=None):
        revision = revision or self.state.apps[app].revision
        for due in list_update_snapshots(self.state, "data"):
            if due.app == app and revision in due.due_for:
                engine_name = make_unique_engine_name("c", "n1", due.name, "", pooled=True)
                self.accepted(c.RecordUpdateSnapshot("data", due.name, "n1", engine_name))
                return due.name
        return None

    @property
    def snapshots(self):
        rows = sorted(self.state.volumes.values(), key=lambda volume: volume.created_at_s)
        return [volume.name for volume in rows if volume.is_snapshot_of("data")]

    def take_by_hand(self, name):
        row = Volume(name=name, created_at_s=1.0, node_id="n1", cloned_from="data", snapshot=True)
        self.accepted(c.CreateVolume(row, make_unique_engine_name("c", "n1", name, "", pooled=True)))

    def mount(self, name, replicas=1):
        self.accepted(c.DeployApp(spec(f"reader-{self.number}", replicas, volumes=[VolumeMount(name, "/old")])))


def test_only_pooled_volumes_that_the_app_writes_get_a_snapshot():
    site = Site()
    site.update(starts=False)
    assert list(site.state.update_snapshots) == ["data"]
    name = site.take()
    assert site.snapshots == [name]
    assert site.state.volumes[name].labels == {"hivemind.before-update": "db"}
    assert site.take() is None, "a crash loop takes no further one"


def test_changes_other_than_updates_take_no_snapshot():
    site = Site()
    site.accepted(c.RestartApp("db"), c.StopApp("db"), c.StartApp("db"))
    site.update(change=Change(replicas=1))
    site.update(reason="secret password has version 2")
    site.accepted(c.SetSetting(KEEP, 0))
    site.update()
    assert not site.state.update_snapshots


def test_a_stopped_app_gets_its_snapshot_at_its_start_also_after_a_new_secret():
    site = Site()
    site.update(starts=False)
    site.update(starts=False, reason="secret password has version 2")
    assert site.take() is not None


def begin_migration(site, app, change):
    """Return the task of the `pre` hook of a new deployment."""
    strategy = RollingUpdate(hooks=Hooks(pre=Hook(command="migrate")))
    key = site.accepted(c.CreateDeployment(app=app, change=change, strategy=strategy, execute=True)).deployment_id
    site.accepted(c.AttemptRun(site.state.deployments[key].find_hook_run_id("pre"), [1]))
    return next(task for task in site.state.tasks.values() if task.app == key)


@pytest.mark.parametrize("change", [Change(image="new"), Change(replicas=1)], ids=["update", "in place"])
@pytest.mark.parametrize(("app", "awaited"), [("db", ["data"]), ("web", ["data"]), ("stranger", [])])
def test_a_pre_hook_waits_for_snapshots_of_its_own_volumes_and_of_those_that_it_may_reach(app, awaited, change):
    site = Site()
    site.accepted(c.DeployApp(spec("proxy", depends_on=[Dependency(app="db")])), c.DeployApp(spec("stranger")))
    site.accepted(c.DeployApp(spec("web", depends_on=[Dependency(app="proxy")])))
    hook = begin_migration(site, app, change)
    assert [name for name, _ in list_awaited_snapshots(site.state, hook)] == awaited
    assert not list_awaited_snapshots(site.state, replace(hook, run="of the rollback hook"))
    revision = site.state.deployments[hook.app].new_revision
    assert bool(site.take(app, revision)) == bool(awaited)
    assert (list_awaited_snapshots(site.state, hook), site.take(app, revision)) == ([], None)


def test_a_hook_does_not_wait_for_a_node_that_is_down():
    site = Site()
    hook = begin_migration(site, "db", Change(image="new"))
    site.accepted(c.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert not list_awaited_snapshots(site.state, hook)


def test_each_per_replica_volume_gets_a_snapshot_with_a_valid_name():
    site, stem = Site(), "v" * 61
    site.accepted(c.DeployApp(spec("many", 2, volumes=[VolumeMount(stem, "/d", per_replica=True)])))
    for name in (f"{stem}-1", f"{stem}-2"):
        site.create(name, labels={"hivemind.app": "many"})
    site.update("many", starts=False)
    names = {row.snapshots[0].name for row in site.state.update_snapshots.values()}
    assert [len(name) for name in names] == [63, 63]


def test_exceeding_the_limit_removes_the_oldest_snapshot():
    site = Site()
    first, *rest = (site.update() for _ in range(3))
    assert site.snapshots == rest
    assert [order.volume for order in site.state.discarded_copies.values()] == [first]


@pytest.mark.parametrize("trouble", ["failures", "return"])
def test_the_snapshot_from_before_a_failure_is_kept_until_an_ordinary_update(trouble):
    site = Site(keep=1)
    earlier = site.state.apps["db"].spec
    good = site.update(fails=trouble == "failures")
    if trouble == "failures":
        site.update(fails=True)
    last = site.update(change=Change(spec=earlier) if trouble == "return" else None)
    assert site.snapshots == [good, last]
    assert [site.update()] == site.snapshots


def test_an_update_that_never_started_is_not_treated_as_a_failed_update():
    site = Site(keep=1)
    site.update(fails=True, starts=False)
    good = site.update(fails=True)
    assert [good, site.update(fails=True)] == site.snapshots


def test_apps_that_share_a_volume_do_not_evict_each_others_snapshots():
    site = Site(keep=1)
    site.accepted(c.DeployApp(spec("worker", volumes=[VolumeMount("data", "/d")])))
    assert [site.update(), site.update("worker")] == site.snapshots


def test_automatic_snapshots_use_no_quota_and_do_not_count_as_data_at_risk():
    site = Site()
    before, holds = site.state.use_by_namespace["default"], describe_volumes_at_risk(site.state, "n1")
    site.update()
    assert (site.state.use_by_namespace["default"], describe_volumes_at_risk(site.state, "n1")) == (before, holds)


def use_snapshot(way, name):
    mounts = [VolumeMount(name, "/old")]
    return {
        "app": c.DeployApp(spec(f"reader-{name}", 0, volumes=mounts)),
        "update": c.CreateDeployment(app="idle", change=Change(spec=spec("idle", volumes=mounts)), execute=True),
        "job": c.CreateJob(JobSpec(name=f"job-{name}", image="i", volumes=mounts)),
        "backups": c.CreateBackupSchedule(
            BackupSpec(name=name, volume=name, schedule="0 3 * * *", target=DirectoryTarget(path="/backups"))
        ),
    }[way]


@pytest.mark.parametrize("way", ["app", "update", "job", "backups"])
def test_an_automatic_snapshot_counts_in_the_quota_while_it_is_in_use(way):
    site = Site()
    quotas = Quotas(storage_limit="4G")
    tenant = Tenant(
        id="t",
        name="t",
        owner_id=ADMIN.id,
        namespaces=["default"],
        resource_quotas=quotas,
        created_at_s=1.0,
        updated_at_s=1.0,
    )
    site.accepted(c.CreateTenant(tenant), c.DeployApp(spec("idle")))
    site.origin = Origin(user_id=ADMIN.id, address="10.0.0.1", action="x")
    first, second = site.update(), site.update()
    site.mount(first, replicas=0)
    assert "quota of tenant 't': storage" in site(use_snapshot(way, second)).message
    assert site.update(), "a full quota stops no update"
    site.accepted(c.DeleteVolume("data", force=True))
    site.accepted(*(c.DeleteApp(name) for name in site.state.apps if name.startswith("reader")))
    assert site.snapshots == [first]
    assert compute_tenant_quota_usage(site.state, site.state.tenants["t"]).storage_bytes == 3 << 30


@pytest.mark.parametrize("is_away", [False, True])
def test_automatic_snapshots_are_deleted_with_their_volume_unless_its_data_is_unreachable(is_away):
    site = Site()
    site.take_by_hand("mine")
    mounted, other = site.update(), site.update()
    site.mount(mounted, replicas=0)
    if is_away:
        site.accepted(c.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    site.accepted(c.DeleteVolume("data", force=True))
    assert site.snapshots == ["mine", mounted, *[other] * is_away]
    assert not site.state.update_snapshots


def test_a_removed_node_gets_no_deletion_request():
    site = Site()
    site.update()
    site.accepted(c.RemoveNode("n1", force=True))
    assert (site.snapshots, len(site.state.discarded_copies), len(site.state.update_snapshots)) == ([], 0, 0)


def test_only_the_volumes_node_records_a_snapshot_and_only_once():
    site = Site()
    site.update(starts=False)
    name = list_update_snapshots(site.state, "data")[0].name
    assert isinstance(site(c.RecordUpdateSnapshot("data", name, "n2", "copy")), Refusal)
    site.take()
    assert isinstance(site(c.RecordUpdateSnapshot("data", name, "n1", "copy")), Refusal)


STEPS = st.tuples(
    st.sampled_from(["update", "update", "fail", "pull", "hand", "mount", "delete", "limit"]), st.integers(0, 3)
)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(st.lists(STEPS, max_size=14))
def test_pruning_never_deletes_a_manual_or_mounted_snapshot(steps):
    site, protected = Site(), set()
    for verb, number in steps:
        some = (site.snapshots or [None])[number % max(1, len(site.snapshots))]
        if verb in ("update", "fail", "pull"):
            if taken := site.update(fails=verb != "update", starts=verb != "pull"):
                assert taken in site.snapshots
                assert len(set(site.snapshots) - protected) <= get_snapshot_limit(site.state) + 1
        elif verb == "hand":
            site.take_by_hand(name := f"data-before-{site.number}")
            protected.add(name)
        elif verb == "limit":
            site.accepted(c.SetSetting(KEEP, number))
        elif verb == "mount" and some:
            site.mount(some, replicas=number % 2)
            protected.add(some)
        elif some and some not in protected:
            site.accepted(c.DeleteVolume(some))
        assert protected <= set(site.snapshots)
        listed = [each.name for each in list_update_snapshots(site.state, "data") if not each.due_for]
        assert listed == [name for name in site.snapshots if site.state.volumes[name].is_automatic_snapshot]
