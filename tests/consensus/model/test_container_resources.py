"""Tests a replica's resource requests and limits."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_resources import Resources
from consensus.model.side_container import SideContainer

GIB = 1024**3


@pytest.mark.parametrize(
    ("resources", "expected"),
    [
        (Resources(memory="1G", memory_limit="1024M", cpu=1, cpu_limit=1), {}),
        (Resources(cpu=2, cpu_limit=1), {"cpu_limit": "expected at least resources.cpu (2), got 1"}),
        (
            Resources(memory="2G", memory_limit="1G"),
            {"memory_limit": "expected at least resources.memory (2G), got 1G"},
        ),
        (Resources(memory_limit=0), {"memory_limit": "expected more than 0; without it there is no limit"}),
        (
            Resources(memory="lots", memory_limit=0),
            {"memory": "expected a size such as 256M or 1Gi, got 'lots'"},
        ),
    ],
)
def test_a_limit_below_the_request_is_refused(resources: Resources, expected: dict[str, str]) -> None:
    """Such a replica could never use what it requests."""
    assert dict(resources.problems()) == expected


def test_a_replica_needs_the_sum_of_its_containers_or_more_for_an_init_container() -> None:
    """As in Kubernetes, "Resource sharing within containers". Without a limit of one, the replica has none."""

    def side(name: str, **resources: Any) -> SideContainer:
        return SideContainer(name=name, image="i", resources=Resources(**resources))

    own = Resources(cpu=1, memory="1Gi", memory_limit="2Gi")
    spec = AppSpec(name="web", image="i", resources=own)
    assert spec.total_replica_resources is own
    spec = replace(spec, sidecars=[side("a", cpu=0.5, memory="1Gi", memory_limit="2Gi", cpu_limit=1)])
    assert spec.total_replica_resources == Resources(cpu=1.5, memory=2 * GIB, memory_limit=4 * GIB)
    spec = replace(spec, init_containers=[side("b", cpu=4), side("c", memory="1Gi")])
    assert spec.total_replica_resources == Resources(cpu=4, memory=2 * GIB)


def test_a_stored_sum_beyond_the_largest_size_fits_on_no_node() -> None:
    huge = Resources(memory="1073741824G", memory_limit="1073741824G")
    spec = AppSpec(name="web", image="i", resources=huge, sidecars=[SideContainer(name="s", image="i", resources=huge)])
    assert [name for name, _ in spec.problems()] == ["resources.memory", "resources.memory_limit"]
    assert spec.total_replica_resources.memory_bytes == spec.total_replica_resources.memory_limit_bytes == 1 << 60
