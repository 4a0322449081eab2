"""Tests that image security policies are enforced only when an image is first deployed."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.cluster_image import ImageVersion
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.image_scan import ImageScan, ImageVulnerability, Severity, compress_findings, registry_of, scan_key
from consensus.model.job import JobSpec
from consensus.model.security_policy import SecurityPolicy, VulnerabilityException
from consensus.model.update_strategy import ABTesting, Simple, Variant
from consensus.outcomes import Refusal
from consensus.queries.apps.image_policy import list_image_policy_violations
from tests.consensus.apply.test_deployment import advance_deployment, begin
from tests.consensus.making import Feed, spec

CLEAN, MEDIUM, HIGH = ("sha256:" + digit * 64 for digit in "123")
FINDINGS = {
    CLEAN: [],
    MEDIUM: [ImageVulnerability("CVE-2024-2", Severity.MEDIUM, True)],
    HIGH: [
        ImageVulnerability("CVE-2024-3", Severity.HIGH, False),
        ImageVulnerability("CVE-2024-1", Severity.LOW, True),
    ],
}


def make_scan(key: str, findings: list[ImageVulnerability], *, data_s: float = 100.0) -> ImageScan:
    return ImageScan(
        key=key,
        image="busybox",
        node_id="node-1",
        scanned_at_s=data_s,
        data_updated_at_s=data_s,
        packed=compress_findings(findings),
    )


@pytest.fixture
def feed() -> Feed:
    """An enforced policy with the severities of the API reference, and a scanned image of each kind."""
    made = Feed()
    made.accepted(c.CreateSecurityPolicy(SecurityPolicy(id="strict", block_on_severity="High", max_severity="low")))
    for digest, findings in FINDINGS.items():
        made.accepted(c.RecordImageScan(make_scan(digest, findings)))
    return made


def get_refusal_message(outcome: Any) -> str:
    assert isinstance(outcome, Refusal), outcome
    return outcome.message


def test_an_image_with_severe_findings_is_refused_in_deploys_jobs_hooks_and_variants(feed: Feed) -> None:
    text = "security policy 'strict' refuses image busybox: it has the vulnerability CVE-2024-3 (High)"
    assert get_refusal_message(feed(c.DeployApp(spec(image_digest=HIGH)))) == text
    assert get_refusal_message(feed(c.CreateJob(JobSpec(name="j", image="busybox", image_digest=HIGH)))) == text
    feed.accepted(c.DeployApp(spec(replicas=4, image_digest=MEDIUM)))
    assert (
        get_refusal_message(feed(c.CreateDeployment("web", Change(image="busybox", image_digest=HIGH), execute=True)))
        == text
    )
    hook = Simple(hooks=Hooks(pre=Hook(command="true", image="busybox", image_digest=HIGH)))
    assert get_refusal_message(feed(c.CreateDeployment("web", Change(replicas=4), hook, execute=True))) == text
    variants = [Variant(image="busybox", image_digest=digest, percentage=50) for digest in (CLEAN, HIGH)]
    assert (
        get_refusal_message(feed(c.CreateDeployment("web", Change(), ABTesting(variants=variants), execute=True)))
        == text
    )


def test_an_image_that_has_already_run_may_run_again(feed: Feed) -> None:
    """After a deploy, the policy becomes stricter: nothing that keeps the app alive is refused."""
    feed.accepted(c.DeployApp(spec(replicas=2, image_digest=MEDIUM)))
    rollout = begin(feed, Simple(), image="busybox", image_digest=CLEAN)
    advance_deployment(feed, rollout, DeploymentAction.STEP, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="strict", max_severity="Low", block_on_severity="medium")))
    get_refusal_message(feed(c.DeployApp(spec("other", image_digest=MEDIUM))))
    feed.accepted(c.ScaleApp("web", 5))
    feed.accepted(c.RestartApp("web"))
    feed.accepted(c.RollbackDeployment(rollout))
    again = Change(spec=spec(image_digest=MEDIUM))
    advance_deployment(feed, rollout, DeploymentAction.ROLLED_BACK)
    feed.accepted(c.CreateDeployment("web", again, Simple(), execute=True))
    feed.accepted(c.DeleteApp("web"))


def test_an_image_without_a_result_is_refused_unless_the_policy_allows_it(feed: Feed) -> None:
    unknown = spec(image_digest="sha256:" + "9" * 64)
    assert get_refusal_message(feed(c.DeployApp(unknown))).endswith("it was not scanned")
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="strict", unscanned="allow")))
    feed.accepted(c.DeployApp(unknown))


def test_a_policy_applies_to_its_namespaces_and_the_default_to_all_others(feed: Feed) -> None:
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="strict", namespaces=["shop"])))
    high = f"busybox@{HIGH}"

    def policies(namespace: str) -> list[tuple[str, bool]]:
        return [(one.policy, one.blocks) for _, one in list_image_policy_violations(feed.state, [high], namespace, 0.0)]

    assert policies("shop") == [("strict", True)]
    assert policies("other") == [("default", False)]
    feed.accepted(c.DeployApp(spec(image_digest=HIGH)))
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="default")))
    assert policies("other") == [("default", True)]
    feed.accepted(c.DeleteSecurityPolicy("default"))
    assert policies("other") == [("default", False)]
    assert "built in" in get_refusal_message(feed(c.DeleteSecurityPolicy("default")))


@pytest.mark.parametrize(
    ("fields", "compliant"),
    [
        ({}, False),
        ({"ignore_unfixed": True}, True),
        ({"exceptions": [VulnerabilityException(id="cve-2024-3", reason="not reachable")]}, True),
        ({"exceptions": [VulnerabilityException(id="CVE-2024-3", reason="r", expires="1970-01-02")]}, True),
        ({"exceptions": [VulnerabilityException(id="CVE-2024-3", reason="r", expires="1970-01-01")]}, False),
        ({"max_severity": "CRITICAL", "block_on_severity": "None"}, True),
        ({"ignore_unfixed": True, "allowed_registries": ["ghcr.io"]}, False),
        ({"ignore_unfixed": True, "allowed_registries": ["Docker.io"]}, True),
    ],
)
def test_compliance_depends_on_each_field_of_the_policy(feed: Feed, fields: dict[str, Any], compliant: bool) -> None:
    """`now` is the second day of 1970."""
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="strict", **fields)))
    assert (
        not list(list_image_policy_violations(feed.state, [f"busybox@{HIGH}"], "default", 86400.0 * 1.5))
    ) is compliant


def test_the_registry_is_that_of_the_resolved_image() -> None:
    assert registry_of("web:dev") == "local"
    assert registry_of(f"web:dev@{CLEAN}") == "docker.io"
    assert registry_of("localhost:5000/web", CLEAN) == "localhost:5000"
    assert scan_key("web") == scan_key("docker.io/library/web:latest")
    assert scan_key("web:1", CLEAN) == CLEAN


def test_an_image_stored_in_the_cluster_counts_as_local(feed: Feed) -> None:
    feed.accepted(c.UpdateSecurityPolicy(SecurityPolicy(id="strict", allowed_registries=["docker.io"])))
    feed.accepted(c.DeployApp(spec(image_digest=CLEAN)))
    version = ImageVersion(digest=CLEAN, size_bytes=1, blobs=[CLEAN], holders=["node-1"])
    feed.accepted(c.PushImage(namespace="default", image="busybox", version=version))
    assert "its registry, local, is not one of docker.io" in get_refusal_message(
        feed(c.DeployApp(spec("other", image_digest=CLEAN)))
    )


def test_findings_from_newer_vulnerability_databases_are_recorded_as_later_findings(feed: Feed) -> None:
    new = ImageVulnerability("CVE-2025-1", Severity.CRITICAL, True)
    feed.accepted(c.RecordImageScan(make_scan(CLEAN, [new], data_s=200.0)))
    assert feed.state.image_scans[CLEAN].later == ["CVE-2025-1"]
    feed.accepted(c.RecordImageScan(make_scan(CLEAN, [], data_s=100.0)))
    assert feed.state.image_scans[CLEAN].findings == (new,)
    feed.accepted(c.RecordImageScan(make_scan(CLEAN, [], data_s=300.0)))
    assert feed.state.image_scans[CLEAN].later == []
