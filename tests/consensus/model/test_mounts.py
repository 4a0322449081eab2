"""Tests that invalid mounts are rejected at deploy time with the name of the field."""

from typing import Any

import msgspec
import pytest

from consensus.model.app_spec import AppSpec


def map_validation_errors(**fields: Any) -> dict[str, str]:
    return dict(msgspec.convert({"name": "web", "image": "web:1", **fields}, AppSpec).problems())


DATA = {"name": "data", "mount_path": "/data"}


@pytest.mark.parametrize(
    ("fields", "field", "message"),
    [
        (
            {"volumes": [DATA], "binds": [{"host_path": "/srv", "mount_path": "/data/"}]},
            "binds[0].mount_path",
            "/data/ is mounted twice",
        ),
        (
            {"volumes": [DATA], "scratch": [{"mount_path": "/tmp"}, {"mount_path": "//data"}]},
            "scratch[1].mount_path",
            "//data is mounted twice",
        ),
        ({"scratch": [{"mount_path": "/tmp", "size": "1G"}]}, "scratch[0].size", "expected memory: true, too"),
        ({"scratch": [{"mount_path": "/tmp", "memory": True, "size": "1Q"}]}, "scratch[0].size", "expected a size"),
        ({"scratch": [{"mount_path": "/"}]}, "scratch[0].mount_path", "expected a path below /"),
        ({"binds": [{"host_path": "/srv/../etc", "mount_path": "/x"}]}, "binds[0].host_path", "without '..'"),
        ({"volumes": [{"name": "data", "mount_path": "/x/../y"}]}, "volumes[0].mount_path", "without '..'"),
        (
            {
                "scratch": [{"mount_path": "/run", "name": "run", "memory": True}],
                "sidecars": [{"name": "log", "image": "log", "scratch": [{"mount_path": "/run", "name": "run"}]}],
            },
            "sidecars[0].scratch[0]",
            "expected the same memory and size as scratch[0]",
        ),
    ],
)
def test_an_invalid_mount_is_reported_with_its_field(fields: dict[str, Any], field: str, message: str) -> None:
    found = map_validation_errors(**fields)
    assert list(found) == [field]
    assert message in found[field]


def test_the_root_of_a_node_may_be_mounted() -> None:
    """As monitoring agents do."""
    assert not map_validation_errors(
        binds=[{"host_path": "/", "mount_path": "/host", "read_only": True}], scratch=[{"mount_path": "/t"}]
    )
