"""Tests tenants and their quotas, which are computed from the specs in their namespaces."""

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import BOUND_CREDENTIALS, LEVEL
from consensus.model.cluster_image import ImageVersion
from consensus.model.deployment import Change
from consensus.model.job import JobSpec
from consensus.model.job_run import JobRunStatus
from consensus.model.mounts import BindMount
from consensus.model.overlay_network import OverlayMode
from consensus.model.request_origin import Origin
from consensus.model.tenant import Defaults, Quotas, Tenant, describe_exceeded_quotas
from consensus.model.update_strategy import BlueGreen, RollingUpdate
from consensus.model.volume import Volume
from consensus.outcomes import Done, Refusal, RefusalCode
from consensus.replica.state_machine import StateMachine
from consensus.store.quota_usage import compute_tenant_usage, use_by_namespace
from tests.consensus.making import ADMIN, Feed, facts, spec
from tests.consensus.random_commands import random_command

_ORIGIN = Origin(user_id="u1", address="127.0.0.1", action="POST /deploy")


def make_tenant(**more: Any) -> Tenant:
    fields = {"id": "red", "name": "Red", "owner_id": "u1", "namespaces": ["shop"], **more}
    return Tenant(**fields, created_at_s=1.0, updated_at_s=1.0)


def cluster(level: int = LEVEL, **more: Any) -> Feed:
    """A cluster with the tenant `red`, whose namespace is `shop`. All commands are those of a user."""
    feed = Feed(level=level, origin=_ORIGIN)
    feed.accepted(c.AddNode("n1", facts()))
    assert feed(c.CreateTenant(make_tenant(**more))) == Done()
    return feed


def make_shop_deploy(name: str = "web", replicas: int = 1, **more: Any) -> c.DeployApp:
    return c.DeployApp(spec(name, replicas, namespace="shop", **more))


def get_refusal_message(feed: Feed, command: c.AnyCommand) -> str:
    outcome = feed(command)
    assert isinstance(outcome, Refusal), outcome
    assert outcome.code is RefusalCode.CONFLICT
    return outcome.message


def test_every_kind_of_growth_is_refused_at_the_quota_and_other_tenants_are_unaffected() -> None:
    feed = cluster(resource_quotas=Quotas(cpu_limit=2, memory_limit="1G", storage_limit="10G", max_services=2))
    assert not isinstance(feed(make_shop_deploy("web", 2, cpu=0.5, memory="256M")), Refusal)
    assert "cpu: 1 of 2 in use, 1.5 more needed" in get_refusal_message(feed, make_shop_deploy("api", 3, cpu=0.5))
    assert "memory: 512 MiB of 1 GiB in use, 1 GiB more needed" in get_refusal_message(
        feed, make_shop_deploy("api", cpu=0.1, memory="1G")
    )
    assert "cpu" in get_refusal_message(feed, c.ScaleApp("shop/web", 5))
    job = JobSpec(name="task", namespace="shop", image="busybox", parallelism=20, completions=20)
    assert "cpu: 1 of 2 in use, 2 more needed" in get_refusal_message(feed, c.CreateJob(job))
    volume = Volume(name="data", namespace="shop", size="11G", created_at_s=1.0)
    assert "storage: 0 bytes of 10 GiB in use, 11 GiB more" in get_refusal_message(feed, c.CreateVolume(volume))
    assert not isinstance(feed(c.CreateService(name="one", namespace="shop")), Refusal)
    assert "services: 2 of 2 in use, 1 more needed" in get_refusal_message(
        feed, c.CreateService(name="two", namespace="shop")
    )
    both = c.Batch([c.ScaleApp("shop/web", 4), make_shop_deploy("api", cpu=0.1)])
    assert "cpu" in get_refusal_message(feed, both)
    assert feed.state.apps["shop/web"].spec.replicas == 2
    assert not isinstance(feed(c.DeployApp(spec("free", 50, cpu=8))), Refusal)


def test_images_that_the_cluster_holds_count_as_storage() -> None:
    feed = cluster(resource_quotas=Quotas(storage_limit=25))

    def push(tag: int, digest: str = "sha256:1") -> c.PushImage:
        version = ImageVersion(digest=digest, size_bytes=10, blobs=[digest], holders=["n1"])
        return c.PushImage(namespace="shop", image=f"web:{tag}", version=version)

    assert [feed(push(1)), feed(push(2)), feed(push(2, "sha256:2"))] == [Done()] * 3
    assert "storage: 20 bytes of 25 bytes in use, 10 bytes more needed" in get_refusal_message(feed, push(3))
    feed.origin = None
    assert "storage" in get_refusal_message(feed, push(3)), "also if a node has built it"
    assert feed(c.RemoveImageName(namespace="shop", image="web:1")) == Done()
    assert feed(c.ForgetImages(digests={"shop/web:1": ["sha256:1"]})) == Done()
    assert feed(push(3)) == Done()


def test_a_full_quota_allows_rolling_updates_but_no_second_set_of_replicas() -> None:
    feed = cluster(resource_quotas=Quotas(max_containers=3))
    feed(make_shop_deploy("web", 3))
    change = Change(image="new")
    assert "containers: 3 of 3 in use, 3 more needed" in get_refusal_message(
        feed, c.CreateDeployment("shop/web", change, BlueGreen(), execute=True)
    )
    outcome = feed(c.CreateDeployment("shop/web", change, RollingUpdate(max_surge=3), execute=True))
    assert not isinstance(outcome, Refusal)


def test_a_lowered_quota_stops_nothing_and_refuses_growth() -> None:
    feed = cluster()
    feed(make_shop_deploy("web", 3))
    assert feed(c.UpdateTenant("red", quotas={"max_containers": 1, "cpu_limit": 4})) == Done()
    assert len(feed.state.list_app_tasks("shop/web")) == 3
    assert "containers: 3 of 1 in use, 1 more needed" in get_refusal_message(feed, c.ScaleApp("shop/web", 4))
    assert not isinstance(feed(c.ScaleApp("shop/web", 2)), Refusal)
    feed(c.UpdateTenant("red", quotas={"max_containers": None}))
    assert feed.state.tenants["red"].resource_quotas == Quotas(cpu_limit=4)
    assert not isinstance(feed(c.ScaleApp("shop/web", 5)), Refusal)


def test_containers_and_volumes_without_explicit_sizes_get_the_defaults() -> None:
    feed = cluster(defaults=Defaults(cpu=0.25, memory="1G", memory_limit="2G", volume_size="5G"))
    feed(make_shop_deploy("web", 2, memory="3G"))
    feed(c.CreateVolume(Volume(name="data", namespace="shop", created_at_s=1.0)))
    use = compute_tenant_usage(feed.state, feed.state.tenants["red"])
    assert (use.cpu_millis, use.memory_bytes, use.storage_bytes) == (500, 6 << 30, 5 << 30)
    resources = feed.state.resolve_task_spec(feed.state.list_app_tasks("shop/web")[0]).resources
    assert (resources.cpu, resources.memory, resources.memory_limit) == (0.25, "3G", None)
    assert feed.state.apps["shop/web"].spec.resources.cpu == 0


def test_a_suspended_tenant_cannot_create_anything() -> None:
    feed = cluster()
    feed(make_shop_deploy("web", 2))
    every_minute = JobSpec(name="tick", namespace="shop", image="busybox", schedule="* * * * *")
    feed(c.CreateJob(every_minute))
    feed(c.TriggerJob("shop/tick"))
    feed(c.SuspendTenant("red", suspended=True))
    assert {run.status for run in feed.state.runs.values()} == {JobRunStatus.STOPPED}
    assert "tenant 'red' is suspended" in get_refusal_message(feed, make_shop_deploy("api"))
    assert "tenant 'red' is suspended" in get_refusal_message(feed, c.TriggerJob("shop/tick"))
    feed(c.ScheduleRun("shop/tick", 5000.0))
    assert "suspended" in feed.state.jobs["shop/tick"].skipped
    assert feed(c.DeleteApp("shop/web")) == Done()
    feed(c.SuspendTenant("red", suspended=False))
    assert not isinstance(feed(make_shop_deploy("api")), Refusal)


def test_a_namespace_belongs_to_one_tenant_and_moves_only_on_request() -> None:
    feed = cluster()
    other = make_tenant(id="blue", name="Blue", namespaces=["shop"])
    assert "namespace 'shop' belongs to tenant 'red'" in get_refusal_message(feed, c.CreateTenant(other))
    feed(c.CreateTenant(make_tenant(id="blue", name="Blue", namespaces=[])))
    assert "belongs to tenant 'red'" in get_refusal_message(feed, c.AssignNamespace("blue", "shop"))
    assert feed(c.AssignNamespace("blue", "shop", previous="red")) == Done()
    assert [feed.state.tenants[name].namespaces for name in ("red", "blue")] == [[], ["shop"]]


def test_a_namespace_that_is_named_twice_counts_once() -> None:
    feed = cluster(namespaces=["shop", "shop"])
    assert feed.state.tenants["red"].namespaces == ["shop"]
    assert feed(c.AssignNamespace("red", "other")) == Done()
    assert feed(c.DeleteTenant("red")) == Done()


@pytest.mark.parametrize("level", [BOUND_CREDENTIALS - 1, LEVEL])
def test_tenant_accounts_are_deleted_with_the_tenant_unless_used_elsewhere(level: int) -> None:
    feed = cluster(level)
    for name in ("joe", "sue"):
        user = replace(ADMIN, id=name, username=name, role="", tenant="red")
        feed.accepted(c.Batch(commands=[c.CreateUser(user=user), c.SetMember("red", name, "viewer")]))
    feed.accepted(c.CreateTenant(make_tenant(id="blue", name="Blue", namespaces=[], owner_id="sue")))
    feed.accepted(c.DeleteTenant("red"))
    assert {user.id: user.tenant for user in feed.state.users.values()} == {"u1": "", "sue": ""}


def test_a_tenant_with_content_is_not_deleted() -> None:
    feed = cluster()
    feed(make_shop_deploy("web"))
    feed(c.CreateVolume(Volume(name="data", namespace="shop", created_at_s=1.0)))
    assert "still has 1 apps, 1 services, 1 volumes" in get_refusal_message(feed, c.DeleteTenant("red"))
    feed(c.DeleteApp("shop/web"))
    assert "1 volumes" in get_refusal_message(feed, c.DeleteTenant("red"))
    assert feed(c.DeleteTenant("red", kept=True)) == Done()
    assert feed.state.find_tenant("shop") is None


@pytest.mark.slow
@given(st.integers(0, 2**32), st.integers(20, 120))
@settings(max_examples=100, deadline=None)
def test_no_accepted_growth_exceeds_a_quota(seed: int, steps: int) -> None:
    rng, feed = random.Random(seed), Feed(origin=_ORIGIN)
    for _ in range(steps):
        before = feed.state
        feed(random_command(rng, before))
        assert feed.state.use_by_namespace == use_by_namespace(feed.state)
        for known in feed.state.tenants.values():
            old = before.tenants.get(known.id)
            if old is not None and old.namespaces == known.namespaces:
                used, uses = compute_tenant_usage(before, known), compute_tenant_usage(feed.state, known)
                assert not describe_exceeded_quotas(used, uses, known.resource_quotas)


def test_usage_is_the_same_after_a_snapshot_is_restored() -> None:
    feed = cluster()
    feed(make_shop_deploy("web", 3, cpu=0.1))
    restored = StateMachine()
    restored.restore(feed.fsm.freeze()())
    assert restored.state.use_by_namespace == feed.state.use_by_namespace
    assert restored.state.tenant_by_namespace == feed.state.tenant_by_namespace


@pytest.mark.parametrize(
    ("quotas", "field"), [(Quotas(memory_limit="much"), "memory_limit"), (Quotas(storage_limit="-1"), "storage_limit")]
)
def test_invalid_sizes_are_reported(quotas: Quotas, field: str) -> None:
    assert [name for name, _ in quotas.problems()] == [field]


def make_isolated_tenant_cluster(level: str) -> Feed:
    feed = cluster()
    about = replace(facts(), overlay=OverlayMode.VXLAN)
    feed(c.StartNode("n1", "b1", about))
    assert feed(c.UpdateTenant("red", isolation_level=level)) == Done()
    return feed


def test_an_isolated_tenant_gets_no_access_to_nodes() -> None:
    feed = make_isolated_tenant_cluster("network_only")
    assert "network_mode: 'shop/web' is in tenant 'red'" in get_refusal_message(
        feed, make_shop_deploy("web", network_mode="host")
    )
    assert not isinstance(
        feed(make_shop_deploy("web", binds=[BindMount(host_path="/srv", mount_path="/data")])), Refusal
    )
    assert "binds: 'shop/web' is in tenant 'red'" in get_refusal_message(
        feed, c.UpdateTenant("red", isolation_level="hard")
    )
    feed = make_isolated_tenant_cluster("hard")
    assert "binds" in get_refusal_message(
        feed, make_shop_deploy("web", binds=[BindMount(host_path="/srv", mount_path="/data")])
    )
    volume = Volume(name="v", namespace="shop", type="hostpath", path="/srv", created_at_s=1.0)
    assert "type: hostpath" in get_refusal_message(feed, c.CreateVolume(volume))
    feed(make_shop_deploy("web"))
    change = Change(spec=replace(spec("web", 1, namespace="shop"), privileged=True))
    assert "privileged" in get_refusal_message(feed, c.CreateDeployment("shop/web", change, execute=True))


def test_isolation_needs_a_node_that_enforces_it() -> None:
    assert "isolation_level: hard needs the network" in get_refusal_message(
        cluster(), c.UpdateTenant("red", isolation_level="hard")
    )
