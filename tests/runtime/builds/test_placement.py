"""Tests the choice of the build node, depending on the namespace's tenant."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.cluster_image import ImageVersion
from consensus.model.tenant import Quotas, Tenant
from runtime.builds.placement import choose_build_node, choose_platform
from runtime.builds.step_limits import MIN_LIMITS, compute_step_limits
from runtime.container_access import GatewayError
from runtime.engine.docker.build_step_cgroups import StepLimits
from tests.consensus.making import ADMIN, Feed


def cluster(**tenant: Any) -> Feed:
    feed = Feed()
    about = {"owner_id": ADMIN.id, "namespaces": ["shop"], "created_at_s": 1.0, "updated_at_s": 1.0}
    feed.accepted(c.CreateTenant(Tenant(id="red", name="Red", **about, **tenant)))
    feed.add_nodes(4, engine="docker")
    return feed


def test_a_node_builds_locally_unless_it_is_busy() -> None:
    state = cluster().state
    assert choose_build_node(state, "shop", "n3", is_busy=False) == "n3"
    assert choose_build_node(state, "shop", "n3", is_busy=True) == "n1"


def test_the_node_with_the_build_cache_is_preferred() -> None:
    feed = cluster()
    version = ImageVersion(digest="sha256:1", size_bytes=1, blobs=[], holders=["n1"], built_by="n4")
    feed.accepted(c.PushImage(namespace="shop", image="web", version=version))
    assert {
        choose_build_node(feed.state, "shop", own, is_busy=True, image="web:latest") for own in feed.state.nodes
    } == {"n4"}
    feed.accepted(c.SetMaintenance("n4", enable=True))
    assert choose_build_node(feed.state, "shop", "n3", is_busy=False, image="web") == "n3"


def test_the_platform_of_the_nodes_is_chosen_among_several() -> None:
    state = cluster().state
    own = f"linux/{state.nodes['n1'].facts.architecture}"
    assert choose_platform(state, ["linux/s390x", own, "linux/riscv64"]) == own


def test_a_node_in_maintenance_builds_nothing() -> None:
    feed = cluster()
    feed.accepted(c.SetMaintenance("n1", enable=True), c.SetMaintenance("n3", enable=True))
    assert choose_build_node(feed.state, "shop", "n3", is_busy=False) == "n2"


def test_a_tenant_with_hard_isolation_builds_on_its_own_nodes_and_others_do_not() -> None:
    feed = cluster(isolation_level="hard")
    with pytest.raises(GatewayError, match="no node of tenant 'red'"):
        choose_build_node(feed.state, "shop", "n1", is_busy=False)
    feed.accepted(c.LabelNode("n2", {"hivemind.tenant": "red"}))
    assert choose_build_node(feed.state, "shop", "n1", is_busy=False) == "n2"
    assert choose_build_node(feed.state, "default", "n2", is_busy=False) == "n1"


def test_all_builds_of_a_tenant_with_a_quota_are_on_one_node() -> None:
    state = cluster(resource_quotas=Quotas(memory_limit="1G")).state
    assert (
        len(
            {
                choose_build_node(state, "shop", node_id, is_busy=busy)
                for node_id in state.nodes
                for busy in (True, False)
            }
        )
        == 1
    )


def test_pipeline_commands_are_limited_to_the_quota() -> None:
    most = StepLimits(cpu_cores=4, memory_bytes=8 * 1024**3)
    state = cluster(resource_quotas=Quotas(cpu_limit=1.5, memory_limit="1G")).state
    assert compute_step_limits(state, "shop", most) == StepLimits(cpu_cores=1.5, memory_bytes=1024**3)
    assert compute_step_limits(state, "default", most) == most
    state = cluster(resource_quotas=Quotas(cpu_limit=0, memory_limit=0)).state
    assert compute_step_limits(state, "shop", most) == MIN_LIMITS


@pytest.mark.parametrize(
    ("platform", "nodes"),
    [
        ("", {"n2", "n3"}),
        ("linux", {"n2", "n3"}),
        ("linux/amd64", {"n2", "n3"}),
        ("linux/arm64/v8", {"n1"}),
        ("aarch64", {"n1"}),
        ("linux/arm/v7", {"n1"}),
        ("linux/riscv64", {"n4"}),
        ("linux/s390x", {"n3"}),
        ("linux/ppc64le", {"n1", "n2", "n3", "n4"}),
    ],
)
def test_the_platform_selects_the_builder_not_the_requested_node(platform: str, nodes: set[str]) -> None:
    feed = cluster()
    machines = {"n1": ("aarch64", []), "n2": ("x86_64", []), "n3": ("amd64", ["arm64", "s390x"]), "n4": ("riscv64", [])}
    for node_id, (machine, emulates) in machines.items():
        facts = replace(feed.state.nodes[node_id].facts, architecture=machine, emulates=emulates)
        feed.accepted(c.ReportFacts(node_id, boot_id=f"{node_id}-1", facts=facts))
    asked = [(node_id, is_busy) for node_id in machines for is_busy in (False, True)]
    assert {
        choose_build_node(feed.state, "shop", own, is_busy=is_busy, platform=platform) for own, is_busy in asked
    } == nodes
