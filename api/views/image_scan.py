"""API views of image vulnerability scans."""

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.image_scan import (
    ImageScan,
    PackageVulnerability,
    Severity,
    describe_coverage_gaps,
    scan_key,
    severity_counts,
)
from consensus.queries.apps.image_policy import describe_violation, list_image_policy_violations, list_images
from consensus.store.state import State


class SeveritiesView(Struct, frozen=True, kw_only=True):
    """The number of vulnerabilities of each severity."""

    critical: int
    high: int
    medium: int
    low: int
    unknown: int


class ImageScanView(Struct, frozen=True, kw_only=True):
    """The latest vulnerability scan of an image.

    Attributes:
        database_updated_at: when the vulnerability database was last updated.
        compliant: whether the image satisfies all security policies.
        objections: the security policy violations.
        warnings: gaps in the scan's coverage, such as Java archives that were not identified.
    """

    image: str
    scan_time: str
    database_updated_at: str
    severities: SeveritiesView
    compliant: bool
    objections: list[str]
    warnings: list[str] = []


class VulnerabilityItem(Struct, frozen=True, kw_only=True):
    """A vulnerability in a package of an image. `fixed_version` is empty if no fix is available."""

    id: str
    name: str
    description: str
    severity: str
    affected_package: str
    affected_version: str
    fixed_version: str


def count_by_severity(scan: ImageScan) -> SeveritiesView:
    found = severity_counts(scan.findings)
    return SeveritiesView(**{severity.name.lower(): found[severity] for severity in Severity})


def make_vulnerability_item(one: PackageVulnerability) -> VulnerabilityItem:
    return VulnerabilityItem(
        id=one.id,
        name=one.title,
        description=one.description,
        severity=one.severity.display_name,
        affected_package=one.package,
        affected_version=one.version,
        fixed_version=one.fixed_version,
    )


def list_policy_violations(state: State, image: str, scan: ImageScan, namespace: str, now_s: float) -> list[str]:
    """Describe how `image` violates the security policies of `namespace`, according to `scan`."""
    known = {scan_key(image): scan}
    return [
        describe_violation(image, objection)
        for image, objection in list_image_policy_violations(state, [image], namespace, now_s, scans=known)
    ]


def list_app_image_scans(state: State, app: App, now_s: float) -> list[ImageScanView]:
    """Return the available scans of the images that the app's containers and hooks use."""
    if not state.image_scans:
        return []
    found = []
    for image in list_images(app.spec):
        scan = state.image_scans.get(scan_key(image))
        if scan is not None:
            against = list_policy_violations(state, image, scan, app.spec.namespace, now_s)
            found.append(
                ImageScanView(
                    image=image.partition("@")[0],
                    scan_time=format_utc(scan.scanned_at_s),
                    database_updated_at=format_utc(scan.data_updated_at_s),
                    severities=count_by_severity(scan),
                    compliant=not against,
                    objections=against,
                    warnings=describe_coverage_gaps(scan),
                )
            )
    return found
