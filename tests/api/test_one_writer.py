"""Tests the warnings and errors for apps with a single-writer volume."""

from typing import Any

import pytest

DATABASE = {"name": "pg", "image": "pg", "volumes": [{"name": "rows", "mount_path": "/data"}]}


async def test_the_detail_of_an_app_shows_its_mounts_as_submitted(admin: Any) -> None:
    mounts = [{"name": "rows", "mount_path": "/data", "read_only": False, "shared": True}]
    await admin.send("POST", "/deploy", {**DATABASE, "volumes": mounts})
    assert (await admin.get("/apps/pg"))["volumes"] == mounts


@pytest.mark.parametrize(
    ("strategy", "field"),
    [
        ({}, None),
        ({"max_unavailable": 1}, None),
        ({"max_unavailable": 0}, "max_unavailable"),
        ({"max_surge": "25%"}, "max_surge"),
    ],
)
async def test_a_rollout_limit_that_a_single_writer_cannot_keep_causes_a_warning(
    admin: Any, strategy: dict[str, Any], field: str | None
) -> None:
    await admin.send("POST", "/deploy", DATABASE)
    update = {**DATABASE, "image": "pg:2", "update_strategy": {"type": "rolling-update", **strategy}}
    status, answer = await admin.send("PUT", "/apps/pg", update)
    assert status == 200
    warnings = [warning for warning in answer.get("warnings", []) if "may write to volume 'rows'" in warning]
    assert [warning.split()[0] for warning in warnings] == ([] if field is None else [field])


async def test_an_unshared_volume_with_several_replicas_is_refused(admin: Any) -> None:
    mounts = [{"name": "rows", "mount_path": "/data", "shared": False}]
    status, error = await admin.send("POST", "/deploy", {**DATABASE, "replicas": 2, "volumes": mounts})
    assert status == 400
    assert "volumes[0].shared: expected true or nothing: up to 2 replicas write it" in str(error)
