"""Tests the image scan routes, and how scan policies affect deploys."""

from typing import Any

import pytest
import trio

from api.admission import image_checks
from api.routes import image_scans
from consensus.commands import Batch, DeployApp
from consensus.model.app_spec import AppSpec
from consensus.model.image_scan import PackageVulnerability, Severity, summarize_unidentified_archives
from runtime.container_access import ImageNotScanned, ScannerMissing
from runtime.scanning.messages import ScanReport
from tests.api.conftest import Client, World
from tests.api.test_scopes import OURS, scoped

DIGEST = "sha256:" + "a" * 64
VULNERABILITY = PackageVulnerability(
    id="CVE-2023-1234",
    title="Sample Vulnerability",
    description="This is a sample vulnerability",
    severity=Severity.HIGH,
    package="openssl",
    version="1.1.1",
    fixed_version="1.1.1g",
)
POLICY = {"id": "strict"}


@pytest.fixture
async def vulnerable() -> World:
    """The registry has `nginx:latest` with one vulnerability."""
    world = World()
    await world.found()
    world.registry.images["nginx:latest"] = DIGEST
    world.scans.found["nginx:latest"] = [VULNERABILITY]
    return world


@pytest.fixture
async def admin(vulnerable: World) -> Client:
    return Client(vulnerable, await vulnerable.login())


async def test_the_scan_response_matches_the_api_reference(vulnerable: World, admin: Any) -> None:
    status, answer = await admin.send("POST", "/security/scan", {"image": "nginx:latest"})
    assert status == 200
    assert {key: answer[key] for key in ("image", "scan_time", "vulnerabilities", "compliant", "scan_status")} == {
        "image": "nginx:latest",
        "scan_time": "2025-06-15T15:06:40Z",
        "vulnerabilities": [
            {
                "id": "CVE-2023-1234",
                "name": "Sample Vulnerability",
                "description": "This is a sample vulnerability",
                "severity": "High",
                "affected_package": "openssl",
                "affected_version": "1.1.1",
                "fixed_version": "1.1.1g",
            }
        ],
        "compliant": False,
        "scan_status": "Completed",
    }
    assert (answer["image_digest"], answer["severities"]["high"]) == (DIGEST, 1)
    assert vulnerable.scans.asked == [(f"nginx:latest@{DIGEST}", "default", True)]


async def test_a_missing_scanner_is_not_reported_as_an_empty_result(vulnerable: World, admin: Any) -> None:
    vulnerable.scans.found["nginx:latest"] = ScannerMissing("no node can scan images: install Trivy")
    status, error = await admin.send("POST", "/security/scan", {"image": "nginx:latest"})
    assert (status, error["message"]) == (503, "no node can scan images: install Trivy")
    status, error = await admin.send("POST", "/security/scan", {"image": "Not An Image"})
    assert status == 400


async def test_a_missing_scanner_is_reported_before_the_registry_is_asked(
    vulnerable: World, admin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image_scans, "_pin_image_to_digest", lambda *_: pytest.fail("the registry was asked"))
    vulnerable.scans.found["nginx:latest"] = ScannerMissing("no node can scan images: install Trivy")
    assert (await admin.send("POST", "/security/scan", {"image": "nginx:latest"}))[0] == 503


async def test_a_policy_blocks_the_deploy_and_not_the_rollback(vulnerable: World, admin: Any) -> None:
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:latest"}))[0] == 201
    assert (await admin.send("POST", "/security/policies", POLICY))[0] == 201
    status, error = await admin.send("POST", "/deploy", {"name": "api", "image": "nginx:latest"})
    assert status == 409
    assert "refuses image nginx:latest: it has the vulnerability CVE-2023-1234 (High)" in error["message"]
    status, answer = await admin.send("PUT", "/apps/web", {"name": "web", "image": "nginx:other"})
    assert status == 200, answer
    (scan,) = (await admin.get("/apps/web"))["image_scans"]
    assert (scan["image"], scan["severities"]["high"], scan["compliant"]) == ("nginx:latest", 1, False)


async def test_a_policy_that_only_warns_waits_for_no_scan(vulnerable: World, admin: Any) -> None:
    await admin.send("POST", "/security/policies", {**POLICY, "enforce": False, "unscanned": "allow"})
    status, answer = await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:latest"})
    assert (status, answer.get("warnings", []), vulnerable.scans.asked) == (201, [], [])
    await admin.send("POST", "/security/scan", {"image": "nginx:latest"})
    _, answer = await admin.send("POST", "/deploy", {"name": "api", "image": "nginx:latest"})
    (warning,) = answer["warnings"]
    assert warning.startswith("security policy 'strict' warns of image nginx:latest: it has the vulnerability CVE")


@pytest.mark.parametrize(
    ("problem", "status"), [(ScannerMissing("install Trivy"), 503), (ImageNotScanned("it is damaged"), 409)]
)
async def test_an_image_that_cannot_be_scanned_is_refused_with_the_reason(
    vulnerable: World, admin: Any, problem: Any, status: int
) -> None:
    vulnerable.scans.found["nginx:latest"] = problem
    await admin.send("POST", "/security/policies", POLICY)
    answered, error = await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:latest"})
    text = f"security policy 'strict' requires a scan of image nginx:latest: {problem}"
    assert (answered, error["message"]) == (status, text)
    await admin.send("PUT", "/security/policies/strict", {"unscanned": "allow"})
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:latest"}))[0] == 201


@pytest.mark.parametrize("policy", [{}, {"enforce": False}, {"unscanned": "allow"}])
@pytest.mark.parametrize("looked_up", [False, True])
async def test_unidentified_archives_are_always_reported(
    vulnerable: World, admin: Any, policy: dict[str, Any], looked_up: bool
) -> None:
    vulnerable.scans.unidentified = summarize_unidentified_archives(["spring.jar"], looked_up=looked_up)
    await admin.send("POST", "/security/policies", {**POLICY, **policy})
    _, scanned = await admin.send("POST", "/security/scan", {"image": "shop:1"})
    assert scanned["compliant"] == (looked_up or "unscanned" in policy)
    status, answer = await admin.send("POST", "/deploy", {"name": "web", "image": "shop:1"})
    said = [answer["message"]] if status == 409 else answer.get("warnings", [])
    assert status == (201 if looked_up or policy else 409)
    assert ["spring.jar was not identified for lack of" in text for text in said] == ([] if looked_up else [True])
    if status == 409:
        # The database has arrived, and the same command succeeds.
        vulnerable.scans.unidentified = summarize_unidentified_archives(["spring.jar"], looked_up=True)
        assert (await admin.send("POST", "/deploy", {"name": "web", "image": "shop:1"}))[0] == 201
    (shown,) = (await admin.get("/apps/web"))["image_scans"]
    assert shown["warnings"][0].startswith("the Java archive spring.jar was not identified")


async def test_a_long_scan_is_not_waited_for(vulnerable: World, admin: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_checks, "SCAN_WAIT_S", 0.0)
    await admin.send("POST", "/security/policies", POLICY)
    status, error = await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:latest"})
    assert (status, error["message"].endswith("which is still running; try again")) == (503, True)


async def test_nothing_is_scanned_with_the_credentials_of_another_namespace(vulnerable: World, admin: Any) -> None:
    await admin.send("POST", "/security/policies", POLICY)
    client = await scoped(vulnerable, OURS)
    body = {"name": "web", "image": "nginx:latest", "namespace": "theirs"}
    assert (await client.send("POST", "/deploy", body))[0] == 403
    operations = [{"method": "POST", "path": "/deploy", "body": body}]
    assert (await client.send("POST", "/batch", {"operations": operations, "atomic": True}))[0] == 403
    assert vulnerable.scans.asked == []


async def test_the_images_of_a_batch_are_scanned_concurrently(
    vulnerable: World, admin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each scan waits until both have begun."""
    both, scan = trio.Event(), vulnerable.scans.scan

    async def together(image: str, namespace: str, *, confirmed: bool = False) -> ScanReport:
        report = await scan(image, namespace, confirmed=confirmed)
        if len(vulnerable.scans.asked) == 2:
            both.set()
        await both.wait()
        return report

    monkeypatch.setattr(vulnerable.scans, "scan", together)
    await admin.send("POST", "/security/policies", POLICY)
    operations = [{"method": "POST", "path": "/deploy", "body": {"name": name, "image": name}} for name in "ab"]
    status, answer = await admin.send("POST", "/batch", {"operations": operations, "atomic": True})
    assert status == 200, answer


async def test_all_images_of_a_batch_are_checked_without_a_scope_for_each_command(
    vulnerable: World, admin: Any
) -> None:
    await admin.send("POST", "/security/policies", POLICY)
    command = Batch(commands=[DeployApp(AppSpec(name=name, image=name)) for name in "ab"])
    assert await image_checks.check_image_policies(vulnerable.deps, vulnerable.fsm.state, [None], command) == []
    assert len(vulnerable.scans.asked) == 2
