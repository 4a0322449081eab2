"""Tests the lookup of containers by ID, by app name with or without a replica number, and by job name."""

from typing import Any

import pytest


@pytest.mark.parametrize(
    ("reference", "place"),
    [
        ("web", 1),
        ("web.2", 1),
        ("web-2", 1),
        ("web.1", 0),
        ("web-1", 0),
        ("web-3", None),
        ("web.", None),
        ("x-1", None),
    ],
)
async def test_containers_are_found_by_short_name(admin: Any, world: Any, reference: str, place: int | None) -> None:
    """The first replica is not running yet, so the app's name means the second one."""
    ids = await world.deploy("web", running=False)
    await world.run(ids[1:])
    status, answer = await admin.send("GET", f"/containers/{reference}")
    if place is None:
        assert (status, answer["code"]) == (404, "resource_not_found")
    else:
        assert (status, answer["id"]) == (200, ids[place])


async def test_an_app_name_takes_precedence_over_a_replica_number(admin: Any, world: Any) -> None:
    await world.deploy("web")
    (other,) = await world.deploy("web-1", replicas=1)
    assert (await admin.get("/containers/web-1"))["id"] == other


async def test_container_names_are_resolved_in_the_namespace(admin: Any, world: Any) -> None:
    ids = {namespace: (await world.deploy("web", namespace=namespace))[0] for namespace in ("default", "shop")}
    assert (await admin.get("/containers/web-1?namespace=shop"))["id"] == ids["shop"]
    assert (await admin.get("/containers/web-1"))["id"] == ids["default"]


async def test_log_lines_can_have_timestamps(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=1)
    for path in ("/containers/web-1/logs", "/apps/web/logs"):
        plain, stamped = [(await admin.get(path + query))["logs"] for query in ("", "?timestamps=true")]
        assert len(plain) > 0
        for before, line in zip(plain.splitlines(), stamped.splitlines(), strict=True):
            prefix, _, text = before.rpartition(" | ")
            assert line.startswith(f"{prefix} | 20" if prefix else "20")
            assert line.endswith(f"Z {text}")
