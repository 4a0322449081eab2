"""Alerts about vulnerabilities that were found in running images after their deploy."""

from __future__ import annotations

from consensus import commands as c
from consensus.model.image_scan import Finding, ImageScan, Severity, compress_findings
from consensus.model.security_policy import SecurityPolicy, VulnerabilityException
from hivemind.orchestrator.alerts import image_alerts
from tests.consensus.making import Feed, spec

DIGEST = "sha256:" + "1" * 64
KNOWN, LATER = Finding("CVE-2025-1", Severity.HIGH, True), Finding("CVE-2026-2", Severity.CRITICAL, True)


def _scan(feed: Feed, data_s: float, *findings: Finding) -> None:
    feed.accepted(
        c.RecordImageScan(
            ImageScan(
                key=DIGEST,
                image="web:1",
                node_id="node-1",
                scanned_at_s=data_s,
                data_updated_at_s=data_s,
                packed=compress_findings(findings),
            )
        )
    )


def _messages(feed: Feed) -> list[str]:
    feed.accepted(*image_alerts.plan(feed.state, ["web"], 2000.0))
    assert image_alerts.plan(feed.state, ["web"], 2000.0) == []
    return [alert.message for alert in feed.state.alerts.values()]


def test_only_later_findings_raise_an_alert() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(spec(image_digest=DIGEST)))
    _scan(feed, 1.0, KNOWN)
    assert _messages(feed) == []
    _scan(feed, 2.0, KNOWN, LATER)
    text = "new vulnerabilities in image web:1 of web: it has the vulnerability CVE-2026-2 (Critical)"
    assert _messages(feed) == [f"{text}; deploy a patched image"]
    exception = VulnerabilityException(id="CVE-2026-2", reason="not used")
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="default", exceptions=[exception])))
    assert _messages(feed) == []
    feed.accepted(c.DeleteSecurityPolicy("default"))
    assert _messages(feed) == [f"{text}; deploy a patched image"]
    feed.accepted(c.DeleteApp("web"))
    assert _messages(feed) == []
