"""Tests that the alert about a damaged volume replica stays active after the repair, so that receivers get it."""

from unittest.mock import Mock

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.queries.volumes.corruption_alerts import MIN_ALERT_DURATION_S
from hivemind.alerting.notifier import NotificationTiming
from hivemind.orchestrator.volumes.controller import VolumeController
from tests.consensus.making import Feed


async def plan_alerts(alert, now_s):
    keeper = VolumeController(Mock(), Mock(), Mock(), Mock(), lambda: now_s)
    (feed := Feed()).accepted(RaiseAlert(alert))
    return await keeper._plan_groups_and_alerts(feed.state, Mock())


async def test_a_repaired_replica_is_reported_for_a_minute():
    kind, message = AlertKind.VOLUME_DAMAGED, "the replica of volume shop/data on node b has unreadable files: photo"
    fields = {"severity": Severity.WARNING, "resource": "volume/data", "created_at_s": 100.0}
    alert = Alert(id=kind.get_lifecycle_id("data@b"), kind=kind, subject="data@b", message=message, **fields)
    (command,), due_at_s = await plan_alerts(alert, 101.0)
    assert isinstance(command, RaiseAlert)
    assert command.alert.message.endswith("was rebuilt or removed. Check that node's disk")
    assert (
        due_at_s == 100.0 + MIN_ALERT_DURATION_S > 100.0 + NotificationTiming().gather_s + NotificationTiming().pause_s
    )
    assert (await plan_alerts(command.alert, 102.0))[0] == []
    assert (await plan_alerts(command.alert, due_at_s))[0] == [ResolveAlert(alert.id)]
