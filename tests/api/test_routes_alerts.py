"""Tests alerts over the API."""

from typing import Any

import pytest

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import Alert, AlertKind, Severity


async def test_alerts_are_listed_acknowledged_and_gone_when_resolved(admin: Any, world: Any) -> None:
    alert = Alert(id="a1", severity=Severity.WARNING, resource="node/n1", message="hot", created_at_s=1_750_000_000.0)
    await world.propose(RaiseAlert(alert))
    (item,) = (await admin.get("/alerts"))["alerts"]
    assert (item["id"], item["severity"], item["status"], item["acknowledged_by"]) == (
        "a1",
        "warning",
        "active",
        None,
    )
    assert await admin.send("POST", "/alerts/a1/acknowledge") == (
        200,
        {"id": "a1", "message": "Alert acknowledged successfully"},
    )
    item = await admin.get("/alerts/a1")
    assert (item["status"], item["acknowledged_by"]) == ("acknowledged", "admin")
    # Raising an active alert again keeps its acknowledgement.
    await world.propose(RaiseAlert(alert))
    assert (await admin.get("/alerts?status=acknowledged"))["total"] == 1
    await world.propose(ResolveAlert("a1"))
    assert (await admin.get("/alerts"))["total"] == 0
    for method, path in (("GET", "/alerts/a1"), ("POST", "/alerts/a1/acknowledge")):
        status, error = await admin.send(method, path)
        assert (status, error["code"]) == (404, "resource_not_found")


@pytest.mark.parametrize(("severity", "status"), [(Severity.WARNING, "healthy"), (Severity.CRITICAL, "degraded")])
async def test_a_critical_alert_degrades_the_cluster_status(world: Any, admin: Any, severity: Any, status: str) -> None:
    kind = AlertKind.VOLUME_FULL
    full = Alert(
        id=kind.get_lifecycle_id("a"), severity=severity, resource="volume/shop/data", message="full", created_at_s=0
    )
    await world.propose(RaiseAlert(full))
    assert (await admin.get("/health"))["status"] == status
    assert (await admin.get(f"/alerts/{full.id}"))["title"] == "Volume shop/data is running out of space"
