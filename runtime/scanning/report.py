"""Parses Trivy's JSON reports (``--format json``). Does no I/O."""

import msgspec
from msgspec import Struct, field

from consensus.model.image_scan import PackageVulnerability, Severity


class Report(Struct, frozen=True):
    """A parsed Trivy report.

    `system` is the distribution, such as ``debian 12.1``, or "". `packages` is the number of recognised packages.
    """

    vulnerabilities: list[PackageVulnerability]
    system: str
    packages: int


class _Vulnerability(Struct, frozen=True, rename="pascal"):
    pkg_name: str
    id: str = field(name="VulnerabilityID")
    installed_version: str = ""
    fixed_version: str = ""
    title: str = ""
    description: str = ""
    severity: str = "UNKNOWN"


class _Package(Struct, frozen=True):
    pass


class _Result(Struct, frozen=True, rename="pascal"):
    packages: list[_Package] = []
    vulnerabilities: list[_Vulnerability] = []


class _OperatingSystem(Struct, frozen=True, rename="pascal"):
    family: str = ""
    name: str = ""


class _Metadata(Struct, frozen=True):
    system: _OperatingSystem = field(name="OS", default=_OperatingSystem())


class _Report(Struct, frozen=True, rename="pascal"):
    metadata: _Metadata = _Metadata()
    results: list[_Result] = []


def parse_trivy_report(text: bytes) -> Report:
    """Parse a report, sorting the most severe vulnerabilities first. Raises msgspec.MsgspecError."""
    report = msgspec.json.decode(text, type=_Report)
    found = [_convert_vulnerability(one) for result in report.results for one in result.vulnerabilities]
    found.sort(key=lambda one: (-one.severity, one.id, one.package))
    system = report.metadata.system
    return Report(found, f"{system.family} {system.name}".strip(), sum(len(one.packages) for one in report.results))


def _convert_vulnerability(one: _Vulnerability) -> PackageVulnerability:
    return PackageVulnerability(
        id=one.id,
        title=one.title or one.id,
        description=one.description,
        severity=Severity.__members__.get(one.severity.upper(), Severity.UNKNOWN),
        package=one.pkg_name,
        version=one.installed_version,
        fixed_version=one.fixed_version,
    )
