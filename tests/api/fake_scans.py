"""A scanner for tests of the API, whose findings are given by image."""

from consensus.commands import RecordImageScan
from consensus.model.image_scan import (
    ImageScan,
    PackageVulnerability,
    UnidentifiedArchives,
    compress_findings,
    merge_package_vulnerabilities,
    scan_key,
)
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from runtime.container_access import GatewayError, ScannerMissing
from runtime.scanning.messages import ScanReport

SCANNED_S = 1_750_000_000.0


class FakeScans:
    """`found`: name without digest → vulnerabilities, or the error of the scan. Other images have none."""

    def __init__(self, fsm: StateMachine, proposer: UserCommandProposer) -> None:
        self.found: dict[str, list[PackageVulnerability] | GatewayError] = {}
        self.unidentified: UnidentifiedArchives | None = None
        self.asked: list[tuple[str, str, bool]] = []
        self._fsm = fsm
        self._proposer = proposer

    async def require_scanner(self, image: str, namespace: str) -> None:
        if isinstance(found := self.found.get(image.partition("@")[0]), ScannerMissing):
            raise found

    async def scan(self, image: str, namespace: str, *, confirmed: bool = False) -> ScanReport:
        self.asked.append((image, namespace, confirmed))
        found = self.found.get(image.partition("@")[0], [])
        if isinstance(found, GatewayError):
            raise found
        scan = ImageScan(
            key=scan_key(image),
            image=image.partition("@")[0],
            node_id="node-1",
            scanned_at_s=SCANNED_S,
            data_updated_at_s=SCANNED_S - 3600,
            system="debian 12.1",
            packages=80,
            packed=compress_findings(merge_package_vulnerabilities(found)),
            unidentified=self.unidentified,
        )
        await self._proposer.propose(RecordImageScan(scan))
        return ScanReport(scan=scan, vulnerabilities=found, warnings=[])
