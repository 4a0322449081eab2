"""The request for a scan, its report, and its errors."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.image_scan import ImageScan, Vulnerability
from runtime.container_access import GatewayError


class ScanReport(Struct, frozen=True, kw_only=True):
    """A scan with all details, as the node that made it answers. `warnings`: what may make it incomplete."""

    scan: ImageScan
    vulnerabilities: list[Vulnerability]
    warnings: list[str]


class ScanRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The image that a node is asked to scan.

    Attributes:
        image: the name, with the digest if that is known.
        namespace: whose logins to registries are used.
        confirmed: whether the registry has given the digest to this namespace, so that it need not be asked again.
        source: the node that has the image, if the scanning node can only get it there; `image_id` is its id.
    """

    image: str
    namespace: str
    confirmed: bool = False
    source: str = ""
    image_id: str = ""


class ScannerMissing(GatewayError):
    """No node can scan the image now; the text says how to change that."""

    code = "scanner_missing"


class ImageNotScanned(GatewayError):
    """This image cannot be scanned; the text says why."""

    code = "image_not_scanned"
