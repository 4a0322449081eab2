"""Tests reading an alert's kind and subject from its fields or, before feature level 3, from its ID."""

import msgspec
import pytest

from consensus.model.alert import Alert, AlertKind, Severity

RELEASED_IDS = [
    ("mass-node-loss", AlertKind.MASS_NODE_LOSS, ""),
    ("app-failing.web", AlertKind.APP_FAILING, "web"),
    ("rollout-failed.web", AlertKind.ROLLOUT_FAILED, "web"),
    ("node-lost.node-3", AlertKind.NODE_LOST, "node-3"),
    ("node-lost.node-3.lan", AlertKind.NODE_LOST, "node-3.lan"),
    ("backup-failed.nightly", AlertKind.BACKUP_FAILED, "nightly"),
    ("overlay-exhausted", AlertKind.OVERLAY_EXHAUSTED, ""),
    ("overlay-exhausted-ipv6", AlertKind.OVERLAY_EXHAUSTED_IPV6, ""),
]


def _make_alert(alert_id: str) -> Alert:
    return Alert(id=alert_id, severity=Severity.WARNING, resource="cluster", message="m", created_at_s=1.0)


@pytest.mark.parametrize(("alert_id", "kind", "subject"), RELEASED_IDS)
def test_ids_of_released_versions_are_still_written_and_parsed(alert_id: str, kind: AlertKind, subject: str) -> None:
    assert kind.get_lifecycle_id(subject) == alert_id
    assert _make_alert(alert_id).topic == (kind, subject)


def test_ids_of_alerts_in_namespaces_fit_in_a_url() -> None:
    assert AlertKind.APP_FAILING.get_lifecycle_id("shop/web") == "app-failing.web-IN-shop"


def test_an_alert_of_unknown_kind_has_no_topic() -> None:
    assert _make_alert("another-problem").topic == (None, "")


def test_alerts_without_the_new_fields_are_encoded_as_before() -> None:
    assert list(msgspec.to_builtins(_make_alert("mass-node-loss"))) == [
        "id",
        "severity",
        "resource",
        "message",
        "created_at_s",
    ]
